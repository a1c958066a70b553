// The logs side by side: an overview on the left, and entry by entry at the newest indexes on the right.

import { h } from "../dom.js";
import { count } from "../format.js";
import { roleOf } from "./model.js";
import { panel, percent } from "./panel.js";

const TAIL_LENGTH = 14;
const CELL_DIGITS = 2; // after a restore, terms have up to nine digits
const TERM_COLORS = 5;
const BAR = { y: 3, height: 18, rx: 3 };
const POSITIONS = ["snapshot", "applied", "commit", "last"];
const MARKERS = {
  snapshot: { shape: "M0 -1.5l4.5 4.5-4.5 4.5-4.5-4.5z", center: 3, help: "The last entry in the newest snapshot" },
  applied: { shape: "M0 20l5 7h-10z", center: 23, help: "The last entry applied to the state machine" },
  commit: { shape: "M-1.25 1h2.5v19h-2.5z", center: 12, help: "The last entry known to be committed by a quorum" },
};

/** Render all logs on common axes, so that equal indexes line up. */
export function logs({ nodes }) {
  const newest = Math.max(1, ...nodes.map((node) => node.log?.last ?? 0));
  const first = Math.max(1, newest - TAIL_LENGTH + 1);
  // Nearly all of a long-lived log is compacted, so the axis includes only a little of that part.
  const compacted = Math.min(newest, ...nodes.map((node) => node.log?.compacted ?? newest));
  const oldest = Math.max(1, compacted - Math.ceil((newest - compacted) / 4));
  const legend = [
    Object.entries(MARKERS).map(([name, { shape, center, help }]) => {
      const icon = h("svg", { viewBox: `-6 ${center - 6} 12 12`, "aria-hidden": true }, h("path.marker", { d: shape }));
      return h("span", { title: help }, icon, name);
    }),
    ["uncommitted", "compacted"].map((kind) => h("span", h(`i.swatch.${kind}`), kind)),
  ];
  const axes = [axis(oldest, "Overview", newest), axis(first, "Terms of the newest entries", first + TAIL_LENGTH - 1)];
  const rows = h("div.log-rows", nodes.map((node) => row(node, oldest, first, newest)));
  return panel("logs", "Replicated log", legend, h("div.tracks", axes), rows);
}

function axis(first, title, last) {
  return h("div.log-axis", h("span", count(first)), h("span", title), h("span", count(last)));
}

function row(node, oldest, first, newest) {
  const log = node.log ?? {};
  const { label, tone } = roleOf(node);
  const positions = POSITIONS.map((name) => h(`span.${name}`, `${name} `, h("b", count(log[name]))));
  const tracks =
    log.last == null ? [placeholder("unknown")] : [overview(log, oldest, newest), tail(log, first, newest)];
  return h(
    "div.log",
    { key: node.id, role: "group", "aria-label": `Log of ${node.id}`, "data-stale": node.outdated },
    h("div.positions", h(`span.owner.${tone}`, h("strong", node.id), ` ${label}`), positions),
    h("div.tracks", tracks.map((track) => h("svg", track))),
  );
}

function placeholder(text) {
  return [h("rect.vacant", { ...BAR, width: "100%" }), h("text", { x: "50%", y: 16 }, text)];
}

/** Split the entries `first` to `last` into ranges that have one term and one state. */
function segments(log, first, last) {
  const runs = log.terms ?? [];
  const boundaries = [log.compacted, log.commit, ...runs.flatMap((run) => [run.first - 1, run.last]), last];
  const ends = [...new Set(boundaries)].filter((end) => end >= first && end <= last).sort((a, b) => a - b);
  return ends.map((end, index) => ({
    first: index ? ends[index - 1] + 1 : first,
    last: end,
    term: end > log.compacted ? runs.find((run) => run.first <= end && end <= run.last)?.term : undefined,
    state: end <= log.compacted ? "compacted" : end <= log.commit ? "committed" : "uncommitted",
  }));
}

function block({ first, last, term, state }, left, width, text) {
  const range = first === last ? `Entry ${count(first)}` : `Entries ${count(first)} to ${count(last)}`;
  return h(
    `g.entries.${state}`,
    { class: term === undefined ? null : `term-${term % TERM_COLORS}` },
    h("title", state === "compacted" ? `${range}: compacted` : `${range}: term ${term ?? "unknown"}, ${state}`),
    h("rect", { ...BAR, x: percent(left), width: percent(width) }),
    h("text", { x: percent(left + width / 2), y: 16 }, text),
  );
}

/** Return the last digits of a term, which tell it from its neighbors. The tooltip has all. */
function shortTerm({ term, state }) {
  return state !== "compacted" && String(term ?? "?").slice(-CELL_DIGITS);
}

function markers(log, first, length) {
  return Object.entries(MARKERS)
    .filter(([name]) => log[name] >= first)
    .map(([name, { shape }]) => {
      const x = percent(Math.min(1, (log[name] - first + 1) / length));
      return h("svg", { x }, h("path.marker", { d: shape }));
    });
}

function overview(log, oldest, newest) {
  const length = newest - oldest + 1;
  const blocks = segments(log, oldest, log.last).map((segment) => {
    const width = (segment.last - segment.first + 1) / length;
    const label = segment.state === "compacted" ? "compacted" : `term ${segment.term ?? "unknown"}`;
    const text = width > 0.055 * label.length ? label : width > 0.05 && shortTerm(segment);
    return block(segment, (segment.first - oldest) / length, width, text);
  });
  return [placeholder(""), blocks, markers(log, oldest, length)];
}

function tail(log, first, newest) {
  if (log.last < first) {
    const uncommitted = log.last > log.commit ? `, ${count(log.last - log.commit)} uncommitted` : "";
    return placeholder(`← ${count(newest - log.last)} behind${uncommitted}`);
  }
  const cells = Array.from({ length: TAIL_LENGTH }, (_, offset) => {
    const [left, width] = [(offset + 0.06) / TAIL_LENGTH, 0.88 / TAIL_LENGTH];
    if (first + offset > log.last) return h("rect.vacant", { ...BAR, x: percent(left), width: percent(width) });
    const [entry] = segments(log, first + offset, first + offset);
    return block(entry, left, width, shortTerm(entry));
  });
  return [cells, markers(log, first, TAIL_LENGTH)];
}
