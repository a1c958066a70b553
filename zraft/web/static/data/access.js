// What the console's options and credentials permit. The nodes enforce it; the page only avoids offering the rest.

import { h } from "../dom.js";
import { store } from "../store.js";
import { decode, label } from "./bytes.js";
import { linkTo } from "./route.js";

const startsWith = (bytes, prefix) => prefix.every((byte, at) => bytes[at] === byte);

function writablePrefixes() {
  const { read_only: isReadOnly, role, prefixes } = store.cluster;
  return isReadOnly || role === "read" ? [] : (prefixes?.write ?? [""]).map(decode);
}

/** Return whether every key that starts with these bytes may be read. */
export function mayRead(bytes) {
  return (store.cluster.prefixes?.read ?? [""]).some((prefix) => startsWith(bytes, decode(prefix)));
}

/** Return whether every key that starts with these bytes may be written. */
export function mayWrite(bytes) {
  return writablePrefixes().some((prefix) => startsWith(bytes, prefix));
}

/** Return whether any key that starts with these bytes may be written. */
export function mayWriteSome(bytes) {
  return mayWrite(bytes) || writablePrefixes().some((prefix) => startsWith(prefix, bytes));
}

/** Return the escaped prefix at which to start browsing, which is empty unless the credentials are restricted. */
export function homePrefix() {
  const readable = store.cluster.prefixes?.read ?? [""];
  return readable.includes("") ? "" : label(readable[0]);
}

/** Render links to the prefixes of restricted credentials, in a tab. */
export function prefixLinks(tab) {
  const link = (prefix) => [
    h("a.mono", { href: linkTo(tab, prefix && label(prefix)) }, prefix ? label(prefix) : "all keys"),
    !mayWrite(decode(prefix)) && h("span.badge", "Read-only"),
  ];
  const { prefixes } = store.cluster;
  return prefixes && h("nav.row", { "aria-label": "Prefixes" }, "The credentials cover", prefixes.read.map(link));
}
