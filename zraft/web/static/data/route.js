// The data view's part of the address: #/data/TAB?prefix=ESCAPED_TEXT.

/** Return the link to a tab, filtered by an escaped prefix. */
export function linkTo(tab, prefix = "") {
  return `#/data/${tab}${prefix && `?${new URLSearchParams({ prefix })}`}`;
}

/** Return the tab and the escaped prefix of the current address. */
export function currentRoute() {
  const [, tab = "keys", query] = location.hash.match(/^#\/data\/(keys|leases|locks|usage)(\?.*)?$/) ?? [];
  return { tab, prefix: new URLSearchParams(query).get("prefix") ?? "" };
}
