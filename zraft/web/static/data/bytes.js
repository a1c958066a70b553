// Lossless conversions between bytes and text. Keys and values travel as unpadded base64url.

const ENCODER = new TextEncoder();
const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const BOM = "\ufeff";
const CHUNK_BYTES = 8192;
const ESCAPES = { "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t" };
const ESCAPED_BYTES = { "\\": 92, n: 10, r: 13, t: 9 };
// Characters that are invisible, look like a space or reorder their neighbors, and the escape character itself.
const AMBIGUOUS = /(?! )[\\\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}]/gu;
const NOT_PLAIN_TEXT = /(?![\n\t])[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/u;

/** Encode bytes as base64url. */
export function encode(bytes) {
  let binary = "";
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) {
    binary += String.fromCharCode.apply(null, bytes.subarray(at, at + CHUNK_BYTES));
  }
  return btoa(binary).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/** Decode base64url to bytes. */
export function decode(base64) {
  const binary = atob(base64.replaceAll("-", "+").replaceAll("_", "/"));
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

/** Decode UTF-8, with its BOM. Returns null if it is invalid. */
export function utf8(bytes) {
  try {
    return DECODER.decode(bytes);
  } catch {
    return null;
  }
}

const hexEscape = (byte) => `\\x${byte.toString(16).padStart(2, "0")}`;

/** Return bytes as unambiguous text with backslash escapes. With `multiline`, line feeds are not escaped. */
export function escaped(bytes, multiline = false) {
  const escapeCharacter = (character) => {
    if (multiline && character === "\n") return character;
    const code = character.codePointAt(0);
    return ESCAPES[character] ?? (code < 128 ? hexEscape(code) : `\\u{${code.toString(16)}}`);
  };
  const escapeText = (text) => text.replace(AMBIGUOUS, escapeCharacter);
  let text = utf8(bytes);
  if (text === null) {
    const escapeByte = (_, byte) => (byte < 128 ? escapeText(String.fromCharCode(byte)) : hexEscape(byte));
    const table = Array.from({ length: 256 }, escapeByte);
    text = Array.from(bytes, (byte) => table[byte]).join("");
  } else text = escapeText(text);
  return multiline ? text : text.replace(/^ | $/g, "\\x20");
}

/** Return the start of a value as one line of text, or null if it is binary. With `isCut`, more bytes follow. */
export function oneLine(bytes, isCut) {
  try {
    // Streaming accepts a character that the cut has split.
    const text = new TextDecoder("utf-8", { fatal: true }).decode(bytes, { stream: isCut });
    if (text.includes("\0")) return null;
    // Unlike a key, a value is read as text, and ordinary text has Unicode spaces, joiners and variation selectors.
    const ordinary = /[\\\p{Zs}\p{Join_Control}\p{Variation_Selector}]/u;
    const visible = (character) => (ordinary.test(character) ? character : escaped(ENCODER.encode(character)));
    return text.replace(/[ \t\r\n]+/g, " ").replace(AMBIGUOUS, visible) + (isCut ? "…" : "");
  } catch {
    return null;
  }
}

/** The inverse of `escaped`. Throws if an escape is invalid. */
export function unescaped(text) {
  const bytes = new Uint8Array(text.length * 3);
  let length = 0;
  for (const match of text.matchAll(/([^\\]+)|\\(?:([\\nrt])|x(\p{AHex}{2})|u\{(\p{AHex}{1,5})\})?/gu)) {
    const [, literal, letter, byte, code] = match;
    if (letter || byte) bytes[length++] = letter ? ESCAPED_BYTES[letter] : parseInt(byte, 16);
    else if (literal || code) {
      length += ENCODER.encodeInto(literal ?? String.fromCodePoint(parseInt(code, 16)), bytes.subarray(length)).written;
    } else {
      throw new Error(`Invalid escape at character ${match.index + 1}: use \\xNN for a byte, or \\\\ for a backslash.`);
    }
  }
  return bytes.slice(0, length);
}

/** Return what typed text can stand for, as base64url: itself, as in a new name, and its escapes, as in a list. */
export function readingsOf(text) {
  const literal = encode(ENCODER.encode(text));
  try {
    return [...new Set([literal, encode(unescaped(text))])];
  } catch {
    return [literal];
  }
}

/** Return the text that represents a base64url key. */
export function label(key) {
  return escaped(decode(key)) || "(empty)";
}

/** Return the name under which the value of a base64url key is downloaded: the last part of its path. */
export function fileName(key) {
  const name = escaped(decode(key)).split("/").findLast(Boolean) ?? "value.bin";
  // File systems allow 255 bytes. Keeping the end keeps the extension.
  return [...name.replaceAll("\\", "_")].slice(-60).join("");
}

/**
 * Prepare bytes for a textarea, which would normalize line endings. Returns the `text`, a description of the `format`,
 * and `parse`, which converts edited text back. Returns null if plain text would hide or change a byte.
 */
export function asPlainText(bytes) {
  const original = utf8(bytes);
  if (original === null) return null;
  const bom = original.startsWith(BOM) ? BOM : "";
  const newline = original.includes("\r\n") ? "\r\n" : "\n";
  const text = original.slice(bom.length).replaceAll(newline, "\n");
  const restore = (edited) => bom + edited.replaceAll("\n", newline);
  if (NOT_PLAIN_TEXT.test(text) || restore(text) !== original) return null;
  const format = `UTF-8${bom && " with BOM"}${newline === "\n" ? "" : ", CRLF"}`;
  return { text, format, parse: (edited) => ENCODER.encode(restore(edited)) };
}

/** Like `asPlainText`, for any bytes. */
export function asEscapedText(bytes) {
  return { text: escaped(bytes, true), format: "\\xNN is a byte, \\\\ a backslash", parse: unescaped };
}
