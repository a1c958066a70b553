// Renders a page of keys or leases. `open(key)` opens the editor.

import { get } from "../api.js";
import { openDialog, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, count, seconds } from "../format.js";
import { mayRead } from "./access.js";
import { decode, encode, escaped, label, oneLine } from "./bytes.js";
import { linkTo } from "./route.js";

const SLASH = 47;
const ICONS = {
  folder: "M1.5 3h4.5l1.5 2h7v8h-13z",
  key: "M3.5 1.5h6l3 3v10h-9zM6 8h4M6 11h4",
  lock: "M3 7h10v7h-10zM5 7v-2a3 3 0 0 1 6 0v2",
};

export const icon = (name) =>
  h(`svg.icon-${name}`, { viewBox: "0 0 16 16", "aria-hidden": true }, h("path", { d: ICONS[name] }));
export const nameOf = (key) => h("bdi.mono", { dir: "ltr" }, label(key));
export const table = (headings, ...bodies) => h("table.table", h("thead", h("tr", headings)), bodies);
export const leaseButton = (id, open) =>
  h("button.data-link.mono", { onclick: () => showLease(id, open) }, id);

/** Format a number of keys: "1 key", "2 keys". */
export function keyCount(total) {
  return `${count(total)} ${total === 1 ? "key" : "keys"}`;
}

/** Render the folders that contain the bytes `prefix`, as links if the credentials may list them. */
export function breadcrumbs(prefix) {
  const link = (folder, name) =>
    mayRead(folder) ? h("a", { href: linkTo("keys", escaped(folder)) }, name) : h("span.muted", name);
  const links = [link(new Uint8Array(), "All keys")];
  for (let start = 0, end; (end = prefix.indexOf(SLASH, start) + 1); start = end) {
    const name = nameOf(encode(prefix.slice(start, end)));
    links.push(h("span.muted", { "aria-hidden": true }, "›"), link(prefix.subarray(0, end), name));
  }
  return h("nav.row", { "aria-label": "Folders" }, links);
}

/** Render the start of a value, once its preview has arrived. */
export function valueOf(preview) {
  if (!preview) return null;
  const start = decode(preview.start);
  const text = oneLine(start, start.length < preview.size);
  return text ? h("bdi.mono", { dir: "ltr" }, text) : h("i", text === null ? "binary" : "empty");
}

/** Render keys and folders, named relative to the folder of the bytes `prefix`, with the `previews` of their values. */
export function keyTable(rows, open, prefix, previews) {
  const cells = (row) => {
    const name = nameOf(encode(decode(row.key).subarray(prefix.lastIndexOf(SLASH) + 1)) || row.key);
    const size = row.keys && h("span.badge", keyCount(row.keys));
    const link = row.keys
      ? h("a.data-link", { href: linkTo("keys", label(row.key)) }, icon("folder"), name, size)
      : h("button.data-link", { onclick: () => open(row.key) }, icon("key"), name);
    const preview = previews.of(row);
    return [
      h("td", link),
      h("td.value", valueOf(preview)),
      h("td.number.optional", preview && bytes(preview.size)),
      h("td.number.optional", row.lease && leaseButton(row.lease, open)),
      h("td.number.optional", !row.keys && count(row.version)),
      h("td.number.optional", !row.keys && count(row.mod_revision)),
    ];
  };
  const numbers = ["Size", "Lease", "Version", "Revision"].map((title) => h("th.number.optional", title));
  return table(
    [h("th.name", "Name"), h("th.value", "Value"), numbers],
    h("tbody", rows.map((row) => h("tr", { key: row.key }, cells(row)))),
  );
}

/** Render leases with their first key, holder and remaining time. */
export function leaseTable(rows, open) {
  const cells = ({ id, ttl, left, owner, key, keys, process }) => [
    h("td", leaseButton(id, open)),
    h(
      "td",
      key ? h("button.data-link", { onclick: () => open(key) }, nameOf(key)) : "–",
      keys > 1 && [" ", h("span.badge", `${count(keys - 1)} more`)],
    ),
    h("td.optional", process ? nameOf(process) : "–"),
    h("td.optional", h("bdi", owner ?? "–")),
    h("td.optional", h("progress", { max: ttl, value: left, "aria-label": "Remaining time" })),
    h("td.number", seconds(left)),
    h("td.number.optional", seconds(ttl)),
  ];
  return table(
    [
      h("th", "Lease"),
      h("th.name", "Key"),
      h("th.optional", "Process"),
      h("th.optional", "Owner"),
      h("th.optional", "Remaining"),
      h("th.number", "Expires in"),
      h("th.number.optional", "TTL"),
    ],
    h("tbody", rows.map((row) => h("tr", { key: row.id }, cells(row)))),
  );
}

async function showLease(id, open) {
  try {
    const { keys, total, stale } = await get("/api/lease", { id });
    if (document.querySelector("dialog")) return; // a double click
    const choose = (key) => {
      dialog.close();
      open(key);
    };
    const dialog = openDialog(
      `Lease ${id}`,
      stale && h("p.notice.warn", "Stale: no quorum has confirmed that this list is current."),
      h("p.muted", `${keyCount(total)} will be deleted when this lease expires.`),
      h("div", keys.map((key) => h("p", h("button.data-link", { onclick: () => choose(key) }, nameOf(key))))),
      total > keys.length && h("p.muted", `${count(total - keys.length)} more`),
      h("div.actions", h("button", { onclick: () => dialog.close() }, "Close")),
    );
  } catch (error) {
    toast(error.message, "bad");
  }
}
