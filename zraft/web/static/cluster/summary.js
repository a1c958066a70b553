// The health summary.

import { h } from "../dom.js";
import { count } from "../format.js";
import { healAll } from "./faults.js";
import { healthOf } from "./model.js";

const SYMBOLS = { ok: "✓", warn: "!", bad: "✕" };

/** Render the overall health, the key figures and the button that heals everything. */
export function summary(cluster) {
  const { tone, title, detail, problems = [detail] } = healthOf(cluster);
  const responding = cluster.offline ? null : cluster.nodes.filter((node) => !node.stale).length;
  const faulty = cluster.nodes.some((node) => node.faults.length);
  const leader = cluster.nodes.find((node) => node.id === cluster.leader);
  const figures = {
    Leader: responding ? (leader?.shortName ?? cluster.leader ?? "none") : "–",
    Term: count(cluster.term),
    Nodes: `${count(responding)} of ${cluster.nodes.length}`,
    Keys: count(cluster.keys),
    Revision: count(cluster.revision),
  };
  return h(
    "section.card.summary",
    { "aria-label": "Summary" },
    h(
      `div.health.${tone}`,
      { role: "status" },
      h("span", { "aria-hidden": true }, SYMBOLS[tone]),
      h("div", h("h2", title), h("p", { title: problems.join("\n") }, detail)),
    ),
    h("dl", Object.entries(figures).map(([name, value]) => h("div", h("dt", name), h("dd", { title: value }, value)))),
    cluster.controllable && h(faulty ? "button.primary" : "button", { onclick: healAll }, "Heal all"),
  );
}
