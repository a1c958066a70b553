// The fault controls. The menu functions return the attributes that make an element open that menu.

import { act } from "../actions.js";
import { get } from "../api.js";
import { openMenu } from "../menu.js";
import { refresh, store } from "../store.js";

const STALL_SECONDS = 10;
const DISK_DELAY_MS = 200;

/** `action` labels the button of a confirmation. */
async function inject(fault, action) {
  await act(JSON.stringify(fault), async () => {
    const inUse = mayStopRenewals(fault) ? await get("/api/in-use") : [];
    const run = async (post) => {
      const { message, is_complete: isComplete } = await post("/api/faults", fault);
      return [message, isComplete ? "ok" : "warn"];
    };
    return { title: "Risk an outage in which leases expire?", action, inUse, run };
  });
  refresh();
}

/** Return whether a fault may stall the leader, or leave no quorum of nodes without faults. */
function mayStopRenewals({ action, node }) {
  const { leader, nodes } = store.cluster;
  if (!leader || !["isolate", "cut", "stall"].includes(action)) return false;
  const voters = nodes.filter(({ voter }) => voter);
  const sound = voters.filter(({ id, stale, delayed, faults }) => id !== node && !stale && !delayed && !faults.length);
  return 2 * sound.length <= voters.length || (action === "stall" && node === leader);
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
