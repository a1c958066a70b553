// Renders a table of jobs, and shows the result of a finished one.

import { get } from "../api.js";
import { openDialog, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { count, date, seconds } from "../format.js";
import { mayRead } from "./access.js";
import { decode, fileName, label } from "./bytes.js";
import { linkTo } from "./route.js";
import { leaseButton, nameOf, table, valueOf } from "./tables.js";
import { ValueField } from "./value-field.js";

export const STATES = {
  waiting: "Waiting",
  delayed: "Delayed",
  claimed: "Claimed",
  failing: "Failing",
  dead: "Dead",
  done: "Done",
};
const TONES = { waiting: "", delayed: "warn", claimed: "ok", dead: "bad", done: "info" };
const MIN_RUNNING_MS = 5000;

/** Say where a search has found no job, and offer a wider one. */
export function noSuchJob({ prefix, queue, search }) {
  const scope = queue !== null ? " in this queue" : prefix && [" under ", h("bdi.mono", { dir: "ltr" }, prefix)];
  const wider = scope && mayRead([]) && [" ", h("a", { href: linkTo("queues", "", { search }) }, "Search all queues")];
  const reason = "A finished job remains only for its worker's keep_results.";
  return h("p.empty", "No job", scope, ` has this ID. ${reason}`, wider);
}

/** Render jobs of the base64url queue `name`. `action(row)`, if given, renders a control for each. */
export function jobTable(name, rows, open, previews, action = null) {
  const value = (row) => h("button.data-link", { onclick: () => open(row.key) }, valueOf(previews.of(row)) ?? "…");
  const cells = (row) => [
    h("td.queue-id", nameOf(row.id)),
    h("td.value", row.result ? resultOf(name, row) : value(row)),
    h("td", h(`span.badge.${TONES[row.state]}`, STATES[row.state]), " ", priorityOf(row), detailsOf(row, open)),
    h("td.job-times", timesOf(row)),
    h("td.number", count(row.attempts)),
    action && h("td.number", action(row)),
  ];
  const headings = [
    [h("th.optional", "ID"), h("th.value", rows[0].result ? "Result" : "Value"), h("th", "State")],
    h("th.optional", "Times"),
    h("th.number", "Attempts"),
    action && h("th.number", h("span.visually-hidden", "Action")),
  ];
  const lines = (row) => [
    h("tr", { key: row.key }, cells(row)),
    (row.error || row.failed_at) && h("tr.job-failure", { key: `${row.key} failure` }, failureOf(row, action)),
  ];
  return h("div.queue-items", table(headings, h("tbody", rows.map(lines))));
}

function resultOf(name, { id, result }) {
  if (result.kind !== "value") return h("i", result.kind === "none" ? "None" : "not kept");
  return h("button.data-link", { onclick: () => showResult(name, id) }, valueOf(result));
}

async function showResult(name, id) {
  try {
    const { value } = await get("/api/queue/result", { name, id });
    if (document.querySelector("dialog")) return; // a double click
    const problem = h("div", { role: "alert" });
    const onError = (message) => problem.appendChild(h("p.notice.bad", message));
    const field = new ValueField("Result", { readOnly: true, onError, fileName: () => fileName(id) });
    field.load(decode(value));
    const close = h("button", { onclick: () => dialog.close() }, "Close");
    const dialog = openDialog(`Job ${label(id)}`, problem, field.element, h("div.actions", close));
    dialog.classList.add("editor");
  } catch (error) {
    toast(error.message, "bad");
  }
}

/** Render the cells of a job's last failure, which start below its value. */
function failureOf({ error, failed_at: failedAt }, hasAction) {
  const time = failedAt && h("span.muted", `Failed at ${date(failedAt)}`);
  return [h("td.optional"), h("td", { colspan: hasAction ? 5 : 4 }, time, error && h("bdi", error))];
}

function timesOf({ added_at: added, due_at: due, finished_at: finished }) {
  const times = { Added: added, Due: due !== added && due, Finished: finished };
  return Object.entries(times).map(([name, time]) => time && h("div", `${name} ${date(time)}`));
}

function priorityOf({ priority }) {
  return priority > 0 && [h("span.badge.info", `Priority ${priority}`), " "];
}

function detailsOf({ state, claim, runningMs, due_at: due }, open) {
  if (state === "waiting" && due) return h("span.muted", `due ${seconds(Math.max(0, Date.now() / 1000 - due))} ago`);
  if (!claim) return null;
  if (state === "delayed") return h("span.muted", `due in ${seconds(claim.left)}`);
  const process = claim.process && [nameOf(claim.process), ", "];
  const running = runningMs >= MIN_RUNNING_MS && `, for at least ${seconds(runningMs / 1000)}`;
  const holder = h("span.muted", "by ", process, "lease ", leaseButton(claim.lease, open), running);
  return [holder, " ", h("bdi.muted", claim.owner)];
}
