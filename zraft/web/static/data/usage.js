// Renders what takes the space: keys by prefix, keys and leases by application, and the quotas of prefixes.

import { h } from "../dom.js";
import { bytes, count } from "../format.js";
import { label } from "./bytes.js";
import { linkTo } from "./route.js";
import { icon, nameOf, table } from "./tables.js";

const WARNING_SHARE = 0.8; // as in `zraft-cli health`

const sum = (rows, field) => rows.reduce((total, row) => total + row[field], 0);
const numbers = (...titles) => titles.map((title) => h("th.number", title));
const bar = (value, max, name) => h("td.share.optional", h("progress", { max: max || 1, value, "aria-label": name }));
const folder = (prefix) => h("a.data-link", { href: linkTo("usage", label(prefix)) }, icon("folder"), nameOf(prefix));

/** Render the response of /api/usage. */
export function usageTables(page) {
  return [
    page.quotas.length > 0 && quotaTable(page.quotas),
    prefixTable(page),
    page.applications.length > 0 && applicationTable(page.applications, page.key_bytes + page.lease_bytes),
  ];
}

function quotaTable(quotas) {
  const row = ({ prefix, used_bytes: used, quota_bytes: quota, is_counted: isCounted }) => {
    const tone = used >= WARNING_SHARE * quota ? "warn" : "";
    return h(
      "tr",
      { key: prefix },
      h("td", folder(prefix)),
      bar(used, quota, "Share of the quota"),
      h("td.number", h(`span.badge.${tone}`, isCounted ? `${Math.floor((100 * used) / quota)}%` : "counting")),
      h("td.number", bytes(used)),
      h("td.number", bytes(quota)),
    );
  };
  const headings = [h("th", "Prefix with a quota"), h("th.optional"), numbers("Full", "Used", "Quota")];
  return table(headings, h("tbody", quotas.map(row)));
}

function prefixTable({ rows, keys, key_bytes: total }) {
  const row = (name, group) =>
    h(
      "tr",
      { key: group.prefix },
      h("td", name),
      bar(group.key_bytes, total, "Share of the keys"),
      h("td.number.optional"),
      h("td.number", count(group.keys)),
      h("td.number", bytes(group.key_bytes)),
    );
  const others = { keys: keys - sum(rows, "keys"), key_bytes: total - sum(rows, "key_bytes") };
  return table(
    [h("th", "Prefix"), h("th.optional"), h("th.number.optional"), numbers("Keys", "Size")],
    h(
      "tbody",
      rows.map((group) => row(folder(group.prefix), group)),
      (others.keys > 0 || !keys) && row(h("span.muted", rows.length ? "Other keys" : "All keys"), others),
    ),
  );
}

function applicationTable(applications, total) {
  const row = ({ name, key_bytes: keyBytes, leases, lease_bytes: leaseBytes }) =>
    h(
      "tr",
      { key: name },
      h("td", name ? h("bdi", name) : h("span.muted", "Unrestricted clients")),
      bar(keyBytes + leaseBytes, total, "Share of the keys and leases"),
      h("td.number", count(leases)),
      h("td.number", bytes(leaseBytes)),
      h("td.number", bytes(name ? keyBytes : null)),
    );
  const headings = [h("th", "Application"), h("th.optional"), numbers("Leases", "Lease size", "Key size")];
  return table(headings, h("tbody", applications.map(row)));
}
