// Renders locks with their holders and waiters, and partitioners with their processes or partitions.

import { h } from "../dom.js";
import { count, plural } from "../format.js";
import { decode, escaped } from "./bytes.js";
import { currentRoute, linkTo } from "./route.js";
import { icon, leaseButton, nameOf, table } from "./tables.js";

const MAX_RUNS = 12;

/** Render a list of locks, in which each links to all its rows, or a page of the one that is open. */
export function lockTable(locks, open) {
  const { prefix, lock: opened } = currentRoute();
  const wide = (tag, ...content) => h("tr", h(tag, { colspan: 5, scope: tag === "th" ? "rowgroup" : null }, content));
  const group = (lock) => {
    const href = linkTo("locks", prefix, { lock: escaped(decode(lock.name)) });
    const name = opened === null ? h("a", { href }, nameOf(lock.name)) : nameOf(lock.name);
    const more = opened === null && (lock.processes ?? lock.total) - lock.contenders.length;
    return h(
      "tbody",
      { key: lock.name },
      wide("th", icon("lock"), " ", name, " ", h("span.muted.lock-counts", countsOf(lock))),
      lock.contenders.map((row) => h("tr", { key: row.key }, cells(row, open))),
      more > 0 && wide("td", h("a", { href }, `${count(more)} more`)),
      lock.unowned?.length > 0 && unownedRow(lock.unowned),
    );
  };
  const numbers = ["Lease", "Fencing token"].map((title) => h("th.number.optional", title));
  return table([["Lock", "Value", "Process"].map((title) => h("th", title)), numbers], locks.map(group));
}

function countsOf({ partitions, processes, holders, total }) {
  if (partitions === undefined) return `${plural(holders, "holder")}, ${plural(total - holders, "waiter")}`;
  return `${plural(partitions, "partition")}, ${plural(processes, "process", "processes")}`;
}

function cells(row, open) {
  const value = row.owned ? h("bdi.mono", describeRuns(row.owned)) : nameOf(row.preview);
  return [
    h("td", badge(row)),
    h("td.lock-value", h("button.data-link", { onclick: () => open(row.key) }, value)),
    h("td", row.process ? nameOf(row.process) : "–"),
    h("td.number.optional", row.lease && leaseButton(row.lease, open)),
    h("td.number.optional", count(row.token)),
  ];
}

function badge({ owned, partition, waiter }) {
  if (owned) return h(owned.length ? "span.badge.ok" : "span.badge", `Owns ${count(sizeOf(owned))}`);
  if (partition !== undefined) return h("span.badge.ok", `Partition ${partition}`);
  return waiter ? h("span.badge", `Waiter ${count(waiter)}`) : h("span.badge.ok", "Holder");
}

function unownedRow(runs) {
  return h(
    "tr",
    { key: "unowned partitions" },
    h("td", h("span.badge.warn", `${count(sizeOf(runs))} unowned`)),
    h("td.lock-value", { colspan: 4 }, h("bdi.mono", describeRuns(runs))),
  );
}

const sizeOf = (runs) => runs.reduce((sum, [first, last]) => sum + last - first + 1, 0);

/** Format runs of partitions: "0–2, 10". */
function describeRuns(runs) {
  const texts = runs.slice(0, MAX_RUNS).map(([first, last]) => (first === last ? first : `${first}–${last}`));
  return [...texts, ...(runs.length > MAX_RUNS ? ["…"] : [])].join(", ") || "none";
}
