// The summary. The verdict and the problems come from the server, which shares its diagnosis with `zraft-cli health`.

import { h } from "../dom.js";
import { bytes, clock, count, lastDigits, plural } from "../format.js";
import { healAll } from "./faults.js";
import { failedJobs } from "./jobs.js";
import { capitalize } from "./model.js";

const SYMBOLS = { ok: "✓", warn: "!", bad: "✕" };
const VERDICT_TONES = { healthy: "ok", degraded: "warn", unavailable: "bad" };

/** Whether the user has opened the list of problems. It never opens by itself, which would move the controls below. */
let isExpanded = false;

/** Render the verdict, the key figures, the button that heals everything and, on request, all problems. */
export function summary(cluster, redraw) {
  const { tone, title, detail } = headline(cluster);
  const findings = cluster.offline ? [] : findingsOf(cluster);
  const faulty = cluster.nodes.some((node) => node.faults.length);
  isExpanded &&= findings.length > 0;
  const toggle = () => {
    isExpanded = !isExpanded;
    redraw();
  };
  const label = cluster.problems.length ? plural(cluster.problems.length, "problem") : plural(findings.length, "note");
  const opener = h("button.small", { "aria-expanded": isExpanded, onclick: toggle }, label);
  return h(
    "section.card.summary",
    { "aria-label": "Summary" },
    h(
      `div.health.${tone}`,
      h("span", { "aria-hidden": true }, SYMBOLS[tone]),
      h("div.verdict", h("div", { role: "status" }, h("h2", title)), findings.length > 0 && opener),
      h("p", { role: "status", title: detail }, detail),
    ),
    h("div.failed-jobs", failedJobs(cluster, redraw)),
    h("dl", figures(cluster)),
    cluster.controllable && h(faulty ? "button.primary" : "button", { onclick: healAll }, "Heal all"),
    isExpanded && h("ul.problems", { "aria-label": "Problems" }, findings),
  );
}

function headline(cluster) {
  const { offline, time, error, nodes, verdict } = cluster;
  if (offline) {
    const detail = `zraft-web is not responding. Data from ${clock(time)}. Reconnecting…`;
    return { tone: "bad", title: "Console offline", detail };
  }
  if (error) return { tone: "bad", title: "Unreachable", detail: error };
  const delayed = nodes.filter((node) => node.delayed).map((node) => node.id);
  if (delayed.length && (verdict === "healthy" || nodes.every((node) => node.outdated))) {
    return { tone: "warn", title: "Waiting", detail: `${delayed.join(", ")} missed the latest poll.` };
  }
  return { tone: VERDICT_TONES[verdict], title: capitalize(verdict), detail: cluster.headline };
}

function findingsOf({ problems, notices, nodes }) {
  const item = ({ name, node, message, remedy }) => {
    const isHealable = nodes.some((each) => each.id === node && each.controllable && each.faults.length);
    const advice = isHealable ? healingRemedy(name, remedy) : remedy;
    return h("li", h("b", withCode(message)), advice && [": ", withCode(advice)]);
  };
  return [...problems.map(item), ...notices.map((notice) => h("li", "Note: ", withCode(notice)))];
}

/** An injected fault is the likeliest cause of its node's problems. */
function healingRemedy(name, remedy) {
  if (name === "faults_injected") return `choose Heal all, or ${remedy}`;
  return `choose Heal all${remedy && `; if the problem remains, ${remedy}`}`;
}

/** The diagnosis marks commands and settings with backticks. */
function withCode(text) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", part) : part));
}

function figures(cluster) {
  const responding = cluster.offline ? null : cluster.nodes.filter((node) => !node.outdated).length;
  const leader = cluster.nodes.find((node) => node.id === cluster.leader);
  const quota = cluster.quota_bytes ? ` of ${bytes(cluster.quota_bytes)}` : "";
  const figure = (name, value, rest = "") =>
    h("div", { key: name }, h("dt", name), h("dd", { title: value + rest }, value, rest && h("small", rest)));
  const counter = (name, value, width) =>
    h("div", { key: name }, h("dt", name), h("dd", { title: count(value) }, lastDigits(value, width)));
  return [
    figure("Leader", responding ? (leader?.shortName ?? cluster.leader ?? "none") : "–"),
    counter("Term", cluster.term, 5),
    figure("Nodes", `${count(responding)} of ${cluster.nodes.length}`),
    figure("Keys", count(cluster.keys)),
    figure("Usage", bytes(cluster.store_bytes), quota),
    counter("Revision", cluster.revision, 9),
  ];
}
