// Searches key names in a series of short requests. Leaving the loop over its results cancels it.

import { get } from "../api.js";

const PAGE_ROWS = 50;

/** Yield a growing page of matches after each request. All pages but the last are partial. */
export async function* search(path, { prefix, text, cursor }) {
  let rows = [];
  let stale = false;
  for (let isPartial = true; isPartial; ) {
    const found = await get(path, { prefix, text, cursor });
    rows = [...rows, ...found.rows];
    stale ||= found.stale;
    cursor = found.next;
    isPartial = cursor !== null && rows.length <= PAGE_ROWS;
    const next = rows[PAGE_ROWS]?.key ?? null;
    yield { rows: rows.slice(0, PAGE_ROWS), next, remaining: found.remaining, stale, isPartial };
  }
}
