// Renders the list of queues and one queue with its jobs, and requeues dead letters.

import { act } from "../actions.js";
import { get } from "../api.js";
import { toast, whilePending } from "../dialogs.js";
import { h } from "../dom.js";
import { count, plural, seconds } from "../format.js";
import { mayWrite } from "./access.js";
import { decode, encode, escaped, label, unescaped } from "./bytes.js";
import { seenRevision } from "./editor.js";
import { jobTable, noSuchJob, STATES } from "./jobs.js";
import { linkTo } from "./route.js";
import { nameOf, table } from "./tables.js";

const COLUMNS = ["waiting", "delayed", "claimed", "dead", "failing"];
const BADGES = { dead: "a.badge.bad", failing: "a.badge.warn" };
const REQUEUE_TIMEOUT_MS = 600_000;
const letters = (total) => plural(total, "dead letter");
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
  return { ...page, pauseMs: 10 * (now - began) + countingPauseMs(page.counts) };
}

/** Read the jobs that a search has found again. Their queues are known, so that takes no scan of all keys. */
export async function followJobs(found) {
  const pages = await Promise.all(found.map(({ queue, id }) => readQueue({ name: queue, id })));
  const rows = pages.flatMap((page, index) => page.rows.map((row) => ({ ...row, queue: found[index].queue })));
  return { rows, next: null, pauseMs: Math.max(...pages.map((page) => page.pauseMs)) };
}

/** Render queues with their counts. The links keep the bytes `prefix`, for the way back. */
export function queueTable(rows, _open, prefix) {
  const cells = (row) => {
    const href = (state) => linkTo("queues", escaped(prefix), { queue: escaped(decode(row.name)), state });
    const number = (state) => h(BADGES[state] ?? "a", { href: href(state) }, count(row[state]));
    return [
      h("td", h("a.data-link", { href: href(null) }, nameOf(row.name))),
      COLUMNS.map((state) => h("td.number", row[state] ? number(state) : "0")),
      h("td.number.optional", seconds(row.oldest_due_seconds)),
      h("td.number.optional", count(row.waiting_clients)),
    ];
  };
  const headings = [
    h("th", "Queue"),
    COLUMNS.map((state) => h("th.number", STATES[state])),
    ["Oldest due", "Waiting clients"].map((title) => h("th.number.optional", title)),
  ];
  return h("div.queue-list", table(headings, h("tbody", rows.map((row) => h("tr", { key: row.name }, cells(row))))));
}

/** Render the jobs that a search of all queues has found, each below a link to it in its queue. */
export function foundJobs(rows, open, prefix, previews, refresh) {
  return rows.map((row) => {
    const href = linkTo("queues", escaped(prefix), { queue: escaped(decode(row.queue)), search: label(row.id) });
    const heading = h("p.found-queue", "In the queue ", h("a", { href }, nameOf(row.queue)));
    return [heading, jobTable(row.queue, [row], open, previews, requeueControl(row.queue, [row], refresh))];
  });
}

/** Render the name of the open queue, after a link to the list. */
export function queueHeading({ prefix, queue }) {
  const back = h("a", { href: linkTo("queues", prefix) }, "All queues");
  const name = h("strong", nameOf(encode(unescaped(queue))));
  return h("div.row.grow", back, h("span.muted", { "aria-hidden": true }, "›"), name);
}

/** Render the counts of the open queue, which select a state, and a page of its jobs. */
export function queueItems({ prefix, queue, state, search }, page, open, previews, refresh) {
  const { counts, rows } = page;
  const name = encode(unescaped(queue));
  const control = requeueControl(name, rows, refresh);
  const link = (target, title, total) => {
    const href = linkTo("queues", prefix, { queue, state: target });
    const isCurrent = target === state && !search;
    return h("a", { href, "aria-current": isCurrent ? "page" : null }, title, " ", h("strong", count(total)));
  };
  const states = h(
    "nav",
    { "aria-label": "States" },
    link(null, "Queued", counts.waiting + counts.delayed + counts.claimed),
    Object.entries(STATES).map(([each, title]) => link(each, title, counts[each])),
  );
  const onclick = () => requeueAll(name).then(refresh);
  const all = control && !search && h("button.primary", { onclick }, "Requeue all");
  const empty = search ? noSuchJob({ prefix, queue, search }) : h("p.empty", `No ${state ?? "queued"} jobs.`);
  const items = rows.length ? jobTable(name, rows, open, previews, control) : empty;
  return [h("div.row.queue-states", states, waitsOf(page), all), items];
}

function waitsOf({ oldest_due_seconds: oldest, waiting_clients: clients }) {
  const facts = [
    oldest !== null && `Oldest job due ${seconds(oldest)} ago`,
    plural(clients, "waiting client"),
  ];
  return h("span.muted.queue-waits", facts.filter(Boolean).join(" · "));
}

// A requeue breaks nothing that is in use, because it skips a dead letter that a worker holds.

/** Return a function that renders the button of a row, or null unless the rows are dead letters that may be moved. */
function requeueControl(name, rows, refresh) {
  if (rows[0]?.state !== "dead" || !mayWrite(unescaped(`${escaped(decode(name))}/`))) return null;
  return (row) => h("button.small", { onclick: () => requeueOne(name, row).then(refresh) }, "Requeue");
}

function requeueOne(name, row) {
  const [id, revision] = [row.id, seenRevision(row)];
  return act(`requeue ${name} ${id}`, () => ({ inUse: [], run: (post) => requeue(post, { name, id, revision }, 1) }));
}

function requeueAll(name) {
  return act(`requeue ${name}`, async () => {
    const { total, revision } = await get("/api/queue/dead", { name });
    if (!total) return toast("This queue has no dead letters.", "info");
    const run = (post) => whilePending("Requeuing…", requeue(post, { name, all: true, revision }, total));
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
