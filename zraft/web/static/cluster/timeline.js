// Elections, faults and other events.

import { h } from "../dom.js";
import { clock } from "../format.js";
import { panel } from "./panel.js";

const TONES = { election: "info", quorum: "warn", node: "warn", restart: "warn", fault: "bad", heal: "ok" };

/** Render the events, newest first. */
export function timeline({ events }) {
  const items = events.toReversed().map(({ id, time, kind, text }) =>
    h("li", { key: id }, h("time", clock(time)), h("span.badge", { class: TONES[kind] }, kind), h("span", text)),
  );
  const content = items.length ? items : h("li.empty", "Elections, faults and restarts will appear here.");
  return panel("timeline", "Timeline", "Newest first", h("ol", { tabindex: 0, "aria-label": "Events" }, content));
}
