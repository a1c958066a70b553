// The latest state of the cluster, polled once for all views.

import { hasToken, poll, request } from "./api.js";

const INTERVAL_MS = 1000;
const TIMEOUT_MS = 5000;
const listeners = new Set();
let poller;

/** `cluster` is the last response, received at `receivedAt` (ms). It is kept while `connected` is false. */
export const store = { cluster: null, receivedAt: 0, connected: false, authenticated: true };

/** Call `listener(store)` after every poll. Returns a function that unsubscribes. */
export function subscribe(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Poll now, and periodically from then on. */
export function refresh() {
  if (poller) poller.now();
  else poller = poll(load, INTERVAL_MS);
}

async function load() {
  store.authenticated &&= hasToken();
  if (store.authenticated) {
    try {
      const cluster = await request("GET", "/api/cluster", undefined, TIMEOUT_MS);
      Object.assign(store, { cluster, receivedAt: Date.now(), connected: true });
    } catch (error) {
      Object.assign(store, { connected: false, authenticated: error.status !== 401 });
    }
  }
  for (const listener of listeners) listener(store);
}
