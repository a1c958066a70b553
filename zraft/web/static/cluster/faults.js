// The fault controls. The menu functions return the attributes that make an element open that menu.

import { act, confirmAction } from "../actions.js";
import { whilePending } from "../dialogs.js";
import { openMenu } from "../menu.js";
import { refresh } from "../store.js";

const STALL_SECONDS = 10;
const DISK_DELAY_MS = 200;
const TITLES = {
  isolate: ({ node }) => `Isolate ${node}`,
  cut: ({ node, peer }) => `Cut the link between ${node} and ${peer}`,
  stall: ({ node, actor }) => `Stall ${actor} on ${node}`,
  kill: ({ node, actor }) => `Kill ${actor} on ${node}`,
  slow_disk: ({ node }) => `Slow the disk of ${node}`,
  heal: ({ node = "all", peer }) => (peer ? `Heal the link between ${node} and ${peer}` : `Heal ${node}`),
};
const OUTAGE = "The cluster may stop. Leases are then not renewed, so locks, claims and other leased keys may expire.";

/** The server decides whether the fault needs a confirmation. `action` labels the button of that. */
async function inject(fault, action) {
  const title = TITLES[fault.action](fault);
  const run = async (post, confirmed = false) => {
    try {
      const response = await whilePending(`In progress: ${title}…`, post("/api/faults", { ...fault, confirmed }));
      return [response.message, response.is_complete ? "ok" : "warn"];
    } catch (error) {
      if (error.code !== "unconfirmed") throw error;
      const question = `${error.message} ${OUTAGE}`;
      return (await confirmAction({ title: `${title}?`, question, action })) && run(post, true);
    }
  };
  await act(JSON.stringify(fault), () => ({ inUse: [], run }));
  refresh();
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
