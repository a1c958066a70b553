// A form field for a value of any content and size.

import { h, patch } from "../dom.js";
import { bytes as formatBytes } from "../format.js";
import { asEscapedText, asPlainText } from "./bytes.js";
import { formatJson, inspectJson } from "./json.js";

const MAX_VALUE_BYTES = 1536 * 1024;
// Laying out megabytes of text blocks the page for seconds, so that happens only on request.
const LARGE_CHARACTERS = 100_000;
const PREVIEW_CHARACTERS = 4000;

/** Shows and edits bytes. `onError(message)` shows an error and returns its element. `fileName()` names a download. */
export class ValueField {
  #loaded;
  #view;
  #edited = false;
  #error = null;

  constructor(name, { readOnly, onError, fileName }) {
    const reporting = (action) => async () => {
      try {
        this.#error?.remove();
        await action();
      } catch (error) {
        this.#error = onError(error.message);
      }
    };
    const button = (text, action) => h("button.small", { type: "button", onclick: reporting(action) }, text);
    this.readOnly = readOnly;
    this.fileName = fileName;
    this.name = h("strong");
    this.summary = h("span.muted.grow");
    this.jsonBadge = h("span");
    this.jsonError = h("p.json-error");
    this.formatButton = button("Format", () => this.#formatJson());
    this.area = h("textarea.mono", { rows: 12, spellcheck: "false", oninput: () => this.#onInput() });
    this.escapes = h("input", { type: "checkbox", onchange: reporting(() => this.#switchFormat()) });
    this.file = h("input", { type: "file", hidden: true, onchange: reporting(() => this.#upload()) });
    const expand = button("Show all", () => {
      this.#showText(false);
      this.area.focus();
    });
    this.preview = h("p.notice.row", h("span.grow", "This is only the beginning of a large value."), expand);
    const tools = h(
      "div.row",
      h("label.row.grow", this.escapes, "Escapes"),
      this.formatButton,
      !readOnly && [this.file, button("Upload", () => this.file.click())],
      button("Download", () => this.#download()),
    );
    this.heading = h("div.row.heading", this.name, this.summary, this.jsonBadge);
    this.element = h("div.value-field", this.heading, this.area, this.preview, tools, this.jsonError);
    this.rename(name);
    this.load(new Uint8Array());
  }

  /** Change the field's label. */
  rename(name) {
    this.name.textContent = this.area.ariaLabel = name;
  }

  /** Replace the content. */
  load(bytes, withEscapes = false) {
    this.#loaded = bytes;
    this.#edited = false;
    this.#show(bytes, withEscapes);
    this.summary.textContent = `${formatBytes(bytes.length)} · ${this.#view.format}`;
    this.#validate();
  }

  /** Return the content. Throws if it is invalid. */
  read() {
    return this.#edited ? this.#view.parse(this.area.value) : this.#loaded;
  }

  /** Like `read`, but also throws if the content is too large to store. */
  readForSaving() {
    const bytes = this.read();
    checkSize(bytes.length);
    return bytes;
  }

  #onInput() {
    this.#edited = true;
    this.#error?.remove();
    this.summary.textContent = `Edited · ${this.#view.format}`;
    this.#validate();
  }

  #validate() {
    let json = {};
    try {
      json = inspectJson(this.read());
    } catch {
      // An escape is invalid while it is being typed. Saving reports it.
    }
    const badge = json.error ? h("span.badge.bad", "Invalid JSON") : json.isValid && h("span.badge.ok", "JSON");
    patch(this.jsonBadge, badge);
    this.jsonError.textContent = json.error ?? "";
    this.formatButton.hidden = !json.isValid;
  }

  #formatJson() {
    const formatted = formatJson(this.read());
    // A stored value is only displayed differently, so it is still downloaded and restored as it is.
    if (this.readOnly) this.#show(formatted, this.escapes.checked);
    else this.load(formatted, this.escapes.checked);
  }

  #show(bytes, withEscapes) {
    const plain = withEscapes ? null : asPlainText(bytes);
    this.#view = plain ?? asEscapedText(bytes);
    this.escapes.checked = !plain;
    this.#showText(this.#view.text.length > LARGE_CHARACTERS);
  }

  #showText(isPreview) {
    this.area.value = isPreview ? this.#view.text.slice(0, PREVIEW_CHARACTERS) : this.#view.text;
    this.area.setSelectionRange(0, 0);
    this.area.readOnly = this.readOnly || isPreview;
    this.preview.hidden = !isPreview;
  }

  #switchFormat() {
    const wanted = this.escapes.checked;
    this.escapes.checked = !wanted; // the format is unchanged if `read` throws
    this.load(this.read(), wanted);
    if (this.escapes.checked !== wanted) {
      throw new Error("This value requires escapes: it has binary data, control characters or mixed line endings.");
    }
  }

  async #upload() {
    const [file] = this.file.files;
    this.file.value = ""; // otherwise choosing the same file again would fire no event
    checkSize(file.size);
    this.load(new Uint8Array(await file.arrayBuffer()));
  }

  #download() {
    const href = URL.createObjectURL(new Blob([this.read()], { type: "application/octet-stream" }));
    h("a", { href, download: this.fileName() }).click();
    URL.revokeObjectURL(href);
  }
}

function checkSize(size) {
  if (size > MAX_VALUE_BYTES) throw new Error(`The value has ${size} bytes; the limit is ${MAX_VALUE_BYTES}.`);
}
