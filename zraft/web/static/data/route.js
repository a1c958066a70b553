// The data view's part of the address: #/data/TAB?prefix=TEXT&search=TEXT&key=TEXT. Each text has escapes.
// An open queue adds queue=TEXT&state=STATE, and an open lock lock=TEXT.

import { decode, escaped } from "./bytes.js";

/** Return the link to a tab, filtered by a prefix, with an optional search, and an open key, queue or lock. */
export function linkTo(tab, prefix = "", { search = "", key = null, queue = null, state = null, lock = null } = {}) {
  const query = new URLSearchParams({ ...(prefix && { prefix }), ...(search && { search }) });
  for (const [name, text] of Object.entries({ key, queue, state, lock })) {
    if (text !== null) query.set(name, text); // the empty key is valid
  }
  return `#/data/${tab}${query.size ? `?${query}` : ""}`;
}

/** Return the link that opens a key over its folder. */
export function linkToKey(key) {
  return linkTo("keys", key.slice(0, key.lastIndexOf("/") + 1), { key });
}

/** Return the parts of the current address. `key`, `queue`, `state` and `lock` are null if it names none. */
export function currentRoute() {
  const [, tab = "keys", query] = location.hash.match(/^#\/data\/(keys|leases|locks|queues|usage)(\?.*)?$/) ?? [];
  const fields = new URLSearchParams(query);
  const search = (["keys", "queues"].includes(tab) && fields.get("search")) || "";
  const queue = tab === "queues" ? fields.get("queue") : null;
  const lock = tab === "locks" ? fields.get("lock") : null;
  const [prefix, key, state] = [fields.get("prefix") ?? "", fields.get("key"), fields.get("state")];
  return { tab, prefix, search, key, queue, state, lock };
}

/** Make the address name the base64url key of the open editor, or none for null, without reloading the list. */
export function showKeyInAddress(key) {
  if (!location.hash.startsWith("#/data")) return;
  const { tab, prefix, ...rest } = currentRoute();
  history.replaceState(null, "", linkTo(tab, prefix, { ...rest, key: key && escaped(decode(key)) }));
}
