// Interprets a sample of the cluster for the panels.

const LINK_STATES_WORST_FIRST = ["cut", "down", "degraded", "unknown", "up", "idle"];
const SHORT_NAME_LENGTH = 9;
const ROLE_TONES = { leader: "info", follower: "", learner: "", stalled: "bad" };
const ROLE_HELP = {
  "pre-candidate": "It has no leader, and asks whether a quorum would vote for it before it starts an election.",
  candidate: "It has started a new term, and requests votes.",
  learner: "It receives the log, but does not vote.",
  "former leader": "It has not noticed yet that a new leader was elected. It cannot commit anything.",
};

/** Return the sample with undirected links and the user's permissions. While offline, everything in it is stale. */
export function viewModel({ cluster, connected, receivedAt }) {
  const elapsed = (Date.now() - receivedAt) / 1000;
  const permitted = !cluster.read_only && (cluster.role ?? "admin") === "admin";
  const names = shortNames(cluster.nodes.map((node) => node.id));
  const nodes = cluster.nodes.map((node, index) => ({
    ...node,
    shortName: names[index],
    outdated: !connected || node.stale || node.delayed,
    ...(connected ? {} : asStale(node, elapsed)),
    controllable: Boolean(connected && permitted && node.chaos),
  }));
  return {
    ...cluster,
    nodes,
    links: pairLinks(nodes, connected ? cluster.links : []),
    offline: !connected,
    controllable: nodes.some((node) => node.controllable),
    faultsHint: connected ? faultsHint(cluster, permitted) : "",
  };
}

/** Shorten long names to the part that best tells them apart. Host names often share both a prefix and a domain. */
function shortNames(names) {
  const excerpt = (name, offset) => {
    if (name.length <= SHORT_NAME_LENGTH + 2) return name;
    const start = Math.min(offset, name.length - SHORT_NAME_LENGTH);
    const end = start + SHORT_NAME_LENGTH;
    return `${start ? "…" : ""}${name.slice(start, end)}${end < name.length ? "…" : ""}`;
  };
  const length = Math.max(...names.map((name) => name.length));
  const candidates = Array.from({ length }, (_, offset) => names.map((name) => excerpt(name, offset)));
  return candidates.reduce((best, each) => (new Set(each).size > new Set(best).size ? each : best), []);
}

function asStale(node, elapsed) {
  const actors = node.actors.map((actor) => ({ ...actor, rate: null }));
  return { stale: true, age: node.age === null ? null : node.age + elapsed, read_rate: null, actors };
}

function faultsHint(cluster, permitted) {
  if (cluster.read_only || !cluster.nodes.some((node) => node.role)) return "";
  if (!cluster.chaos) return "Fault injection requires chaos: true";
  return permitted ? "Select a node, link or actor to inject a fault" : "Fault injection requires the admin role";
}

function pairLinks(nodes, directed) {
  const find = (from, to) => directed.find((link) => link.from === from.id && link.to === to.id);
  return nodes.flatMap((a, index) =>
    nodes.slice(index + 1).map((b) => {
      const directions = [find(a, b), find(b, a)].filter(Boolean);
      const state = LINK_STATES_WORST_FIRST.find((each) => directions.some((link) => link.state === each));
      const roundTrip = directions.find((link) => link.rtt_ms != null)?.rtt_ms;
      return { a, b, directions, state: state ?? "unknown", roundTrip };
    }),
  );
}

/** Return the label, tone and explanation of a node's role. A role from an old status is not presented as current. */
export function roleOf(node) {
  if (node.stale) return { label: "Stale", tone: "bad", help: "It is not responding. These are its last values." };
  if (node.delayed) return { label: "Delayed", tone: "warn", help: "It missed the latest poll. Its values are older." };
  const role = node.role ?? "unknown";
  return { label: capitalize(role), tone: ROLE_TONES[role] ?? "warn", help: ROLE_HELP[role] };
}

/** Return the text with an uppercase first letter. */
export function capitalize(text) {
  return text[0].toUpperCase() + text.slice(1);
}
