// The diagram of the nodes and their links.

import { h } from "../dom.js";
import { compact, count, milliseconds } from "../format.js";
import { linkMenu, nodeMenu } from "./faults.js";
import { roleOf } from "./model.js";
import { panel } from "./panel.js";

const RADIUS = { x: 152, y: 104 };
const LINK_TONES = { up: "info", cut: "bad", down: "bad", degraded: "warn" };

/** Render the nodes on a ring. Positions depend only on the membership, so nothing moves during an election. */
export function topology({ nodes, links, faultsHint }) {
  const scale = Math.max(1, nodes.length / 5);
  const points = ring(nodes, scale);
  const ends = (link) => [points.get(link.a), points.get(link.b)];
  const diagram = h(
    "svg",
    { viewBox: [-205, -122, 410, 250].map((length) => length * scale).join(" ") },
    links.map((link) => wire(link, ...ends(link))),
    nodes.map((node) => nodeBox(node, points.get(node))),
    links.map((link) => linkLabel(link, ...ends(link), nodes.length)),
  );
  return panel("topology", "Topology", faultsHint, diagram);
}

function ring(nodes, scale) {
  const angles = nodes.map((_, index) => (2 * Math.PI * index) / nodes.length);
  const lowest = Math.max(...angles.map((angle) => -Math.cos(angle)));
  // A ring with an odd number of nodes has none at the bottom, so it is shorter and must be centered.
  const stretch = Math.min(1.1, 1.83 / (1 + lowest));
  const point = (angle) => ({
    x: scale * RADIUS.x * Math.sin(angle),
    y: scale * RADIUS.y * stretch * ((1 - lowest) / 2 - Math.cos(angle)),
  });
  return new Map(nodes.map((node, index) => [node, point(angles[index])]));
}

function wire({ state }, from, to) {
  return h(`line.wire.${state}`, { class: LINK_TONES[state], x1: from.x, y1: from.y, x2: to.x, y2: to.y });
}

function linkLabel(link, from, to, size) {
  const { a, b, state, roundTrip } = link;
  // With an even number of nodes, the diagonals share their midpoint.
  const share = size > 2 && Math.hypot(from.x + to.x, from.y + to.y) < 1 ? 0.33 : 0.5;
  const timed = state === "up" && roundTrip != null;
  const text = timed ? milliseconds(roundTrip) : state === "cut" ? "✕ cut" : state;
  const width = text.length > 6 ? 54 : 44;
  const attributes = {
    class: LINK_TONES[state],
    transform: `translate(${from.x + share * (to.x - from.x)} ${from.y + share * (to.y - from.y)})`,
    "aria-label": `Link between ${a.id} and ${b.id}: ${state}${timed ? `, ${text}` : ""}`,
    ...(a.controllable && b.controllable ? linkMenu(link) : { role: "img" }),
  };
  const label = h(
    "g.link",
    attributes,
    h("rect.target", { x: -27, y: -15, width: 54, height: 30 }),
    h("rect.shape", { x: -width / 2, y: -9, width, height: 18, rx: 9 }),
    h("text", { y: 4 }, text),
  );
  return withTooltip(`${a.id} ${b.id}`, describeLink(link), label);
}

function describeLink({ directions, state, roundTrip }) {
  const lines = directions.map((link) => `${link.from} → ${link.to}: ${link.state}, ${compact(link.rate)} frames/s`);
  if (roundTrip != null) lines.push(`Round trip: ${milliseconds(roundTrip)}`);
  if (state === "idle") lines.push("Outside elections, followers only test their links.");
  return lines.join("\n");
}

function nodeBox(node, { x, y }) {
  const { label, tone, help } = roleOf(node);
  const description = `${label}, term ${count(node.term)}`;
  const attributes = {
    transform: `translate(${x} ${y})`,
    "aria-label": `${node.shortName}: ${description}`,
    "data-stale": node.outdated,
    ...(node.controllable ? nodeMenu(node) : { role: "img" }),
  };
  const box = h(
    `g.peer.${tone}`,
    attributes,
    h("rect.shape", { x: -46, y: -22, width: 92, height: 44, rx: 10 }),
    h(node.shortName.length > 7 ? "text.name.long" : "text.name", { y: -3 }, `${node.shortName} `),
    h("text", { y: 13 }, label),
  );
  return withTooltip(node.id, [`${node.id}: ${description}`, help].filter(Boolean).join("\n"), box);
}

/** The tooltip is outside the control, where accessibility tools would take it for a part of the visible label. */
function withTooltip(key, text, control) {
  return h("g", { key }, h("title", text), control);
}
