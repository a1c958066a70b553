// The only way in which the page changes the cluster. `act` enforces three rules for every action:
//
// 1. It affects exactly what the user saw and confirmed, once. A plan is fixed before its question is asked, and its
//    requests carry the revision that it describes. Repeated input neither starts nor confirms an action.
// 2. A message reports only what has happened: it is made from the response, or says that the outcome is unknown.
// 3. Whatever would break a live lock or claim says so first, even if the action has no question of its own.

import { request } from "./api.js";
import { label } from "./data/bytes.js";
import { openDialog, toast } from "./dialogs.js";
import { h } from "./dom.js";

const UNKNOWN_CODES = ["outcome_unknown", "unreachable"]; // a response can get lost in the cluster or on the way here
const BREAKAGES = {
  lock: ["This can break a lock or election that is in use: ", "Its holder may then lose it while it works."],
  claim: ["This can break the claim of a running job in ", "The job may then run twice, or lose its outcome."],
  delay: ["This can end the delay of a job in ", "The job may then run before it is due."],
  record: ["This can break the record of a job in ", "The job may then lose its ID, its error or its unique key."],
  finish_time: ["This can destroy the finish time of a job in ", "The job may then show no time, or a wrong one."],
  result: ["This can destroy the result of a job in ", "Whoever asks for that job may then not find it."],
  marker: ["This can break the marker of a unique job in ", "The job may then be added twice, or never again."],
  window: ["This can break the count of a rate limit: ", "It may then admit too many calls, or none."],
};

const running = new Set();
let isKeyHeld = false;
/** The second half of a double click, or a held key, hits whatever the first half has put in its place. */
let isRepeatedInput = false;
addEventListener("keydown", (event) => (isRepeatedInput = isKeyHeld = event.repeat), true);
addEventListener("keyup", () => (isKeyHeld = false), true);
addEventListener("click", (event) => (isRepeatedInput = isKeyHeld || event.detail > 1), true);

/**
 * Run an action, unless one with this `name` is in progress. `report(text, tone)` shows its outcome or its error.
 *
 * `prepare()` changes nothing, and resolves to a plan, or to nothing if there is nothing to do. A plan has:
 * - `title` and `action`, the heading and the button of its confirmation;
 * - `question`, if it always needs a confirmation;
 * - `inUse`, the locks and claims that it would break, as the server lists them;
 * - `run(post)`, which sends the requests, and resolves to `[text, tone]`, or to nothing if it shows its own result.
 */
export async function act(name, prepare, report = toast) {
  if (isRepeatedInput || running.has(name)) return;
  running.add(name);
  try {
    const plan = await prepare();
    const outcome = plan && (await isConfirmed(plan)) && (await plan.run(post));
    if (outcome) report(...outcome);
  } catch (error) {
    report(error.message, error instanceof OutcomeUnknown ? "warn" : "bad");
  } finally {
    running.delete(name);
  }
}

function isConfirmed({ title, action, question, inUse }) {
  const warnings = inUse.map(({ kind, name }) => {
    const [what, consequence] = BREAKAGES[kind];
    return h("p.notice.warn", what, h("bdi.mono", { dir: "ltr" }, label(name)), `. ${consequence}`);
  });
  return (!question && !warnings.length) || confirmAction({ title, action, question, warnings });
}

/** Ask before a destructive action. Resolves to whether the user confirmed it. */
export function confirmAction({ title, action, question, warnings = [] }) {
  const closing = (result) => () => isRepeatedInput || dialog.close(result);
  const cancel = h("button", { autofocus: true, onclick: closing("canceled") }, "Cancel");
  const confirm = h("button.primary.danger", { onclick: closing("confirmed") }, action);
  const dialog = openDialog(title, question && h("p", question), warnings, h("div.actions", cancel, confirm));
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "confirmed")));
}

class OutcomeUnknown extends Error {}

async function post(path, body = {}, timeoutMs = undefined) {
  try {
    return await request("POST", path, body, timeoutMs);
  } catch (error) {
    if (!UNKNOWN_CODES.includes(error.code)) throw error;
    throw new OutcomeUnknown(`Outcome unknown: the change may have been applied, or may still be. ${error.message}`);
  }
}
