// Loads the previews of the listed values. A node can only send a value whole, so each version is read only once.

import { get } from "../api.js";

const QUERY_CHARACTERS = 4000; // proxies limit the length of an address
const BYTES_PER_MS = 4096; // large values are read slowly, to leave the node to its other clients

/** The previews of one page of keys. `onLoad` is called when some have arrived. */
export class Previews {
  #known = new Map(); // by key: the revision of its row, and the preview
  #rows = [];
  #isLoading = false;

  constructor(onLoad) {
    this.onLoad = onLoad;
  }

  /** Return the latest `start` and `size` of a row's value, if they are known. */
  of(row) {
    return this.#known.get(row.key)?.preview;
  }

  /** Load what is missing or outdated for `rows`, and forget all others. */
  async request(rows) {
    this.#rows = rows.filter((row) => !row.keys && !row.result);
    this.#known = new Map([...this.#known].filter(([key]) => this.#rows.some((row) => row.key === key)));
    if (this.#isLoading) return;
    this.#isLoading = true;
    try {
      for (let batch; (batch = this.#nextBatch()).length; ) await this.#load(batch);
    } catch {
      // The list reports what is wrong, and its next refresh tries again.
    } finally {
      this.#isLoading = false;
    }
  }

  #nextBatch() {
    const outdated = this.#rows.filter((row) => this.#known.get(row.key)?.revision !== row.mod_revision);
    // Otherwise a large value that keeps changing would hold up the rows after it.
    outdated.sort((a, b) => (this.of(a)?.size ?? 0) - (this.of(b)?.size ?? 0));
    let length = 0;
    return outdated.filter((row, index) => (length += row.key.length + 3) <= QUERY_CHARACTERS || !index);
  }

  async #load(batch) {
    const { previews } = await get("/api/previews", { keys: batch.map((row) => row.key).join(",") });
    previews.forEach((preview, at) => this.#known.set(batch[at].key, { revision: batch[at].mod_revision, preview }));
    this.onLoad();
    const size = previews.reduce((total, preview) => total + (preview?.size ?? 0), 0);
    await new Promise((resolve) => setTimeout(resolve, size / BYTES_PER_MS));
  }
}
