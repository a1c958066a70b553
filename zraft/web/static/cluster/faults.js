// The fault controls. The menu functions return the attributes that make an element open that menu.

import { act } from "../actions.js";
import { get } from "../api.js";
import { openMenu } from "../menu.js";
import { refresh } from "../store.js";
import { quorumOf } from "./model.js";

const STALL_SECONDS = 10;
const DISK_DELAY_MS = 200;
/** The faults that can stop a node from doing its part. */
const TITLES = {
  isolate: ({ node }) => `Isolate ${node}?`,
  cut: ({ node, peer }) => `Cut the link between ${node} and ${peer}?`,
  stall: ({ node, actor }) => `Stall ${actor} on ${node}?`,
  kill: ({ node, actor }) => `Kill ${actor} on ${node}?`,
};
const OUTAGE = "The cluster may stop. Leases are then not renewed, so locks, claims and other leased keys may expire.";

/** `action` labels the button of a confirmation. */
async function inject(fault, action) {
  await act(JSON.stringify(fault), async () => {
    const title = TITLES[fault.action]?.(fault);
    // The sample on display may be older than the previous fault.
    const risk = title && riskOf(fault, await get("/api/cluster", { fresh: 1 }));
    const run = async (post) => {
      const { message, is_complete: isComplete } = await post("/api/faults", fault);
      return [message, isComplete ? "ok" : "warn"];
    };
    return { title, question: risk && `${risk} ${OUTAGE}`, action, inUse: [], run };
  });
  refresh();
}

/** Return why a fault may stop the cluster, or null: it leaves no quorum without faults, or stalls the leader. */
function riskOf({ action, node, actor }, cluster) {
  const { voters, quorum, working } = quorumOf(cluster);
  const left = working.filter(({ id, faults }) => id !== node && !faults.length).length;
  if (left < quorum) return `That leaves ${left} of ${voters} voters without a fault, and the quorum is ${quorum}.`;
  const stallsWrites = action === "stall" && actor !== "snapshot_writer";
  return stallsWrites && node === cluster.leader ? `${node} is the leader.` : null;
}

function menuButton(title, target, choices) {
  const item = ([label, hint, fault]) => ({ label, hint, run: () => inject({ ...target, ...fault }, label) });
  const items = choices.map(item);
  const onclick = (event) => openMenu(event.currentTarget, title, items);
  // SVG has no native button.
  const onkeydown = (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    onclick(event);
  };
  return { role: "button", tabindex: 0, "aria-haspopup": "menu", onclick, onkeydown };
}

/** End all injected faults. */
export function healAll() {
  return inject({ action: "heal" });
}

/** The menu of a node. */
export function nodeMenu(node) {
  return menuButton(`Node ${node.id}`, { node: node.id }, [
    ["Isolate", "Cut its links to all other nodes.", { action: "isolate" }],
    ["Slow disk", `Delay each write and fsync by ${DISK_DELAY_MS} ms.`, { action: "slow_disk", ms: DISK_DELAY_MS }],
    ["Heal node", "End its faults and restore its links.", { action: "heal" }],
  ]);
}

/** The menu of an actor. */
export function actorMenu(node, actor) {
  return menuButton(`${actor.name} on ${node.id}`, { node: node.id, actor: actor.name }, [
    ["Kill", "The supervisor restarts it.", { action: "kill" }],
    [`Stall for ${STALL_SECONDS} s`, "It stops processing messages.", { action: "stall", seconds: STALL_SECONDS }],
  ]);
}

/** The menu of a link. */
export function linkMenu({ a, b, state }) {
  const cut = ["Cut link", "Drop all messages in both directions.", { action: "cut" }];
  const heal = ["Heal link", "Deliver messages normally again.", { action: "heal" }];
  const choices = { cut: [heal], degraded: [heal, cut] }[state] ?? [cut];
  return menuButton(`Link between ${a.id} and ${b.id}`, { node: a.id, peer: b.id }, choices);
}
