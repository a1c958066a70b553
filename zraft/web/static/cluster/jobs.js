// The failing and dead jobs in the summary. They belong to applications, so they do not change the verdict.

import { get } from "../api.js";
import { decode, escaped } from "../data/bytes.js";
import { linkTo } from "../data/route.js";
import { h } from "../dom.js";
import { count } from "../format.js";

const [MIN_PAUSE_MS, RETRY_MS, MAX_PAUSE_MS] = [5000, 30_000, 300_000];
const PAUSE_FACTOR = 500; // the leader scans every key, which must take only a tiny share of its time
let queues = [];
let dueAt = 0;

/** Render a link for each kind of failed job, to the queue that has the most. Refresh the counts if that is due. */
export function failedJobs(cluster, redraw) {
  if (cluster.leader && !cluster.offline && performance.now() >= dueAt) load().then(redraw);
  return [link("failing", "warn"), link("dead", "bad")];
}

async function load() {
  const began = performance.now();
  dueAt = Infinity;
  const { rows, code } = await get("/api/queues/failed").catch((error) => error);
  const pauseMs = rows ? Math.min(MIN_PAUSE_MS + PAUSE_FACTOR * (performance.now() - began), MAX_PAUSE_MS) : RETRY_MS;
  queues = rows ?? [];
  if (code !== "permission_denied") dueAt = performance.now() + pauseMs; // each denial would enter the audit log
}

function link(kind, tone) {
  const total = queues.reduce((sum, row) => sum + row[kind], 0);
  if (!total) return null;
  const queue = escaped(decode(queues.reduce((most, row) => (row[kind] > most[kind] ? row : most)).name));
  const attributes = { href: linkTo("queues", "", { queue, state: kind }), title: `The queue ${queue} has the most` };
  return h(`a.badge.${tone}`, attributes, `${count(total)} ${kind} ${total === 1 ? "job" : "jobs"}`);
}
