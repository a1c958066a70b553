// Renders the list of queues and the jobs of one, and requeues dead letters.

import { act } from "../actions.js";
import { get } from "../api.js";
import { toast } from "../dialogs.js";
import { h } from "../dom.js";
import { count, seconds, timeIn } from "../format.js";
import { mayWrite } from "./access.js";
import { decode, encode, escaped, unescaped } from "./bytes.js";
import { seenRevision } from "./editor.js";
import { linkTo } from "./route.js";
import { leaseButton, nameOf, table, valueOf } from "./tables.js";

const STATES = { waiting: "Waiting", delayed: "Delayed", claimed: "Claimed", dead: "Dead" };
const TONES = { waiting: "", delayed: "warn", claimed: "ok", dead: "bad" };
const REQUEUE_TIMEOUT_MS = 600_000;
const MIN_RUNNING_MS = 5000;
const letters = (total) => `${count(total)} dead ${total === 1 ? "letter" : "letters"}`;
/** The leader reads each delay and record to count them, so a refresh waits longer if there are many. */
const countingPauseMs = ({ delayed, failing }) => delayed / 10 + failing;

/** Return a page of queues. A slow search repeats rarely. */
export async function findQueues(parameters) {
  const began = performance.now();
  const page = await get("/api/queues", parameters);
  const pauseMs = page.rows.reduce((sum, row) => sum + countingPauseMs(row), 10 * (performance.now() - began));
  return { ...page, pauseMs };
}

/** When this page first saw each listed claim. The cluster does not store when a job started. */
let claimedSince = new Map();

/** Return a page of a queue's jobs. A slow read repeats rarely. */
export async function readQueue(parameters) {
  const began = performance.now();
  const page = await get("/api/queue", parameters);
  const now = performance.now();
  const previous = claimedSince;
  claimedSince = new Map();
  for (const row of page.rows.filter(({ state }) => state === "claimed")) {
    const delivery = `${row.key} ${row.mod_revision} ${row.claim?.lease}`;
    claimedSince.set(delivery, previous.get(delivery) ?? now);
    row.runningMs = began - claimedSince.get(delivery);
  }
  return { ...page, pauseMs: 10 * (now - began) + countingPauseMs({ ...page, ...page.counts }) };
}

/** Render queues with their counts. The links keep the bytes `prefix`, for the way back. */
export function queueTable(rows, _open, prefix) {
  const cells = (row) => {
    const href = (state) => linkTo("queues", escaped(prefix), { queue: escaped(decode(row.name)), state });
    const number = (state) => h(state === "dead" ? "a.badge.bad" : "a", { href: href(state) }, count(row[state]));
    return [
      h("td", h("a.data-link", { href: href(null) }, nameOf(row.name))),
      Object.keys(STATES).map((state) => h("td.number", row[state] ? number(state) : "0")),
      h("td.number", row.failing ? h("a.badge.warn", { href: href(null) }, count(row.failing)) : "0"),
      h("td.number.optional", seconds(row.oldest_due_seconds)),
      h("td.number.optional", count(row.waiting_clients)),
    ];
  };
  const headings = [
    h("th", "Queue"),
    [...Object.values(STATES), "Failing"].map((title) => h("th.number", title)),
    ["Oldest due", "Waiting clients"].map((title) => h("th.number.optional", title)),
  ];
  return h("div.queue-list", table(headings, h("tbody", rows.map((row) => h("tr", { key: row.name }, cells(row))))));
}

/** Render the name of the open queue, after a link to the list. */
export function queueHeading({ prefix, queue }) {
  const back = h("a", { href: linkTo("queues", prefix) }, "All queues");
  const name = h("strong", nameOf(encode(unescaped(queue))));
  return h("div.row.grow", back, h("span.muted", { "aria-hidden": true }, "›"), name);
}

/** Render the counts of the open queue, which select a state, and a page of its jobs. */
export function queueItems({ prefix, queue, state }, page, open, previews, refresh) {
  const { counts, rows } = page;
  const name = encode(unescaped(queue));
  const canRequeue = state === "dead" && mayWrite(unescaped(`${queue}/`));
  const link = (target, title, total) => {
    const href = linkTo("queues", prefix, { queue, state: target });
    return h("a", { href, "aria-current": target === state ? "page" : null }, title, " ", h("strong", count(total)));
  };
  const states = h(
    "nav",
    { "aria-label": "States" },
    link(null, "Queued", counts.waiting + counts.delayed + counts.claimed),
    Object.entries(STATES).map(([each, title]) => link(each, title, counts[each])),
  );
  const onclick = () => requeueAll(name).then(refresh);
  const all = canRequeue && counts.dead > 0 && h("button.primary", { onclick }, "Requeue all");
  const action = (row) => h("button.small", { onclick: () => requeueOne(name, row).then(refresh) }, "Requeue");
  const cells = (row) => [
    h("td.queue-id.optional", nameOf(row.id)),
    h("td.value", h("button.data-link", { onclick: () => open(row.key) }, valueOf(previews.of(row)) ?? "…")),
    h("td", h(`span.badge.${TONES[row.state]}`, STATES[row.state]), " ", claimOf(row, open)),
    h("td.number", count(row.attempts)),
    canRequeue && h("td.number", action(row)),
  ];
  const headings = [
    [h("th.optional", "ID"), h("th.value", "Value"), h("th", "State"), h("th.number", "Attempts")],
    canRequeue && h("th.number", h("span.visually-hidden", "Action")),
  ];
  const lines = (row) => [
    h("tr", { key: row.key }, cells(row)),
    (row.error || row.failed_at) && h("tr.job-failure", { key: `${row.key} failure` }, failureOf(row, canRequeue)),
  ];
  const items = rows.length
    ? table(headings, h("tbody", rows.map(lines)))
    : h("p.empty", `No ${state ?? "queued"} jobs.`);
  return [h("div.row.queue-states", states, waitsOf(page), all), h("div.queue-items", items)];
}

function waitsOf({ oldest_due_seconds: oldest, waiting_clients: clients, failing }) {
  const facts = [
    failing > 0 && `${count(failing)} failing`,
    oldest !== null && `Oldest job due ${seconds(oldest)} ago`,
    `${count(clients)} waiting ${clients === 1 ? "client" : "clients"}`,
  ];
  return h("span.muted.queue-waits", facts.filter(Boolean).join(" · "));
}

/** Render the cells of a job's last failure, which start below its value. */
function failureOf({ error, failed_at: failedAt }, hasAction) {
  const time = failedAt && h("span.muted", `Failed at ${timeIn(failedAt - Date.now() / 1000)}`);
  return [h("td.optional"), h("td", { colspan: hasAction ? 4 : 3 }, time, error && h("bdi", error))];
}

function claimOf({ state, claim, runningMs }, open) {
  if (!claim) return null;
  if (state === "delayed") return h("span.muted", `due in ${seconds(claim.left)}`);
  const process = claim.process && [nameOf(claim.process), ", "];
  const running = runningMs >= MIN_RUNNING_MS && `, for at least ${seconds(runningMs / 1000)}`;
  const holder = h("span.muted", "by ", process, "lease ", leaseButton(claim.lease, open), running);
  return [holder, " ", h("bdi.muted", claim.owner)];
}

// A requeue breaks nothing that is in use, because it skips a dead letter that a worker holds.

function requeueOne(name, row) {
  const [id, revision] = [row.id, seenRevision(row)];
  return act(`requeue ${name} ${id}`, () => ({ inUse: [], run: (post) => requeue(post, { name, id, revision }, 1) }));
}

function requeueAll(name) {
  return act(`requeue ${name}`, async () => {
    const { total, revision } = await get("/api/queue/dead", { name });
    if (!total) return toast("This queue has no dead letters.", "info");
    const run = (post) => {
      toast("Requeuing…", "info");
      return requeue(post, { name, all: true, revision }, total);
    };
    const question = [h("strong", letters(total)), " will move to the end of ", nameOf(name), ", and run again."];
    return { title: "Requeue all dead letters?", question, action: `Requeue ${letters(total)}`, inUse: [], run };
  });
}

async function requeue(post, body, total) {
  const { requeued, skipped } = await post("/api/queue/requeue", body, REQUEUE_TIMEOUT_MS);
  const gone = total - requeued - skipped;
  const sentences = [
    `Requeued ${letters(requeued)}.`,
    skipped > 0 && `Skipped ${count(skipped)}: changed meanwhile, held, delayed, given a TTL, or not a job.`,
    gone > 0 && `${count(gone)} had already left the dead letters.`,
  ];
  return [sentences.filter(Boolean).join(" "), requeued === total ? "ok" : "warn"];
}
