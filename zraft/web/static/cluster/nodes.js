// One card per node, with what it serves and its actors.

import { h } from "../dom.js";
import { compact, count, seconds } from "../format.js";
import { actorMenu, nodeMenu } from "./faults.js";
import { roleOf } from "./model.js";
import { percent } from "./panel.js";

const FULL_BAR_RATE = 5000;
const COLUMNS = ["Actor", "Msg/s", "Backlog", "Restarts"];
// In the order in which a write passes through them, which is also the order of the rows.
const RESPONSIBILITIES = {
  frontend: "Receives client requests on a ROUTER socket",
  consensus: "Runs Raft: elections and log replication",
  log_writer: "Appends entries to the log and syncs them to disk",
  transport: "Exchanges messages with the peers over TCP",
  applier: "Applies committed entries to the state machine",
  snapshot_writer: "Writes and reads snapshot files",
  election_timer: "Drives heartbeats and election timeouts",
  json_gateway: "Serves JSON lines clients",
  monitor: "Serves health checks and metrics",
  authenticator: "Authenticates connections",
};

/** Render the cards of all nodes. */
export function nodeCards({ nodes }) {
  return h("div.nodes", nodes.map(card));
}

function card(node) {
  const { label, tone, help } = roleOf(node);
  const menu = { ...nodeMenu(node), "aria-label": `Faults of ${node.id}` };
  return h(
    "section.card.node",
    { key: node.id, "aria-label": `Node ${node.id}`, "data-stale": node.outdated, "data-leader": label === "Leader" },
    h(
      "header",
      h("h3", { title: `${node.id} at ${node.endpoint}, version ${node.version ?? "unknown"}` }, node.id),
      h(`span.badge.${tone}`, { title: help }, label),
      node.controllable && h("button.small", menu, "Faults"),
    ),
    condition(node),
    served(node),
    node.actors.length ? actorTable(node) : h("p.empty", node.error ?? "Actors unknown"),
  );
}

function condition(node) {
  const line = (tone, text, title = text) => h(`p.condition.${tone}`, { title }, text);
  if (node.stale) {
    return line("bad", node.age === null ? "No response yet" : `Last response ${seconds(node.age)} ago`, node.error);
  }
  if (node.delayed) return line("warn", [`Status from ${seconds(node.age)} ago`, ...node.faults].join(" · "));
  const term = `Term ${count(node.term)}`;
  if (node.faults.length) return line("warn", `${term} · ${node.faults.join(", ")}`);
  if (node.role === "leader") return line("", `${term} · replicating its log`);
  if (node.role === "former leader") return line("warn", `${term} · replaced in a later term`);
  return line("", `${term} · ${node.leader ? `following ${node.leader}` : "no leader"}`);
}

function served({ read_rate: rate, watches }) {
  return h(
    "p.served",
    { title: "The reads that this node serves, and the watches that it holds. Followers share them under load." },
    `${compact(rate)} reads/s · ${compact(watches)} ${watches === 1 ? "watch" : "watches"}`,
  );
}

function actorTable(node) {
  const order = Object.keys(RESPONSIBILITIES);
  const actors = node.actors.toSorted((a, b) => order.indexOf(a.name) - order.indexOf(b.name));
  return h(
    "table",
    h("thead", h("tr", COLUMNS.map((name) => h("th", { scope: "col" }, name)))),
    h("tbody", actors.map((actor) => actorRow(node, actor))),
  );
}

function actorRow(node, actor) {
  const name = node.controllable ? h("button", actorMenu(node, actor), actor.name) : actor.name;
  const cell = (kind, value) => h(`td.${kind}`, { "data-zero": !value }, compact(value));
  return h(
    actor.stalled ? "tr.bad" : "tr",
    { key: actor.name },
    h("th", { scope: "row", title: RESPONSIBILITIES[actor.name] }, name),
    h("td.rate", activity(actor.rate), compact(actor.rate && Math.round(actor.rate))),
    cell("backlog", actor.backlog),
    actor.stalled ? h("td.stalled", "stalled") : cell("restarts", actor.restarts),
  );
}

/** A bar on a logarithmic scale, because rates range from one to thousands of messages per second. */
function activity(rate) {
  const width = percent(Math.min(1, Math.log1p(rate ?? 0) / Math.log1p(FULL_BAR_RATE)));
  return h("svg", { "aria-hidden": true }, h("rect", { width, height: "100%", rx: 2 }));
}
