// The data view: tabs, the prefix filter, pagination and polling.

import { get, poll } from "../api.js";
import { h, loadStyles, patch } from "../dom.js";
import { encode, unescaped } from "./bytes.js";
import { createKey, editKey, isReadOnly } from "./editor.js";
import { currentRoute, linkTo } from "./route.js";
import { breadcrumbs, keyCount, keyTable, leaseTable, lockTable } from "./tables.js";
import { usageTables } from "./usage.js";

const POLL_MS = 2000;
const TABS = {
  keys: { title: "Keys", table: keyTable, example: "zraft-cli set greeting hello" },
  leases: {
    title: "Leases",
    table: leaseTable,
    example: "zraft-cli lease grant 60",
    note: "Open a lease to see its keys. Restricted credentials list only their own leases.",
  },
  locks: {
    title: "Locks",
    table: lockTable,
    example: "zraft-cli lock backup -- sleep 60",
    note: "Includes elections. A semaphore's limit is not stored, so its other holders appear as waiters.",
  },
  usage: {
    title: "Usage",
    render: usageTables,
    note: "What counts against the quota. Restricted credentials show only their own share.",
    pauseMs: 30_000, // the leader scans every key
  },
};

/** Create the data view in `root`. */
export async function mount(root) {
  await loadStyles(new URL("data.css", import.meta.url));
  return new DataBrowser(root);
}

class DataBrowser {
  constructor(root) {
    this.tabs = h("nav.data-tabs", { "aria-label": "Data" });
    this.filter = h("input.mono.grow", {
      type: "search",
      placeholder: "Filter by prefix",
      "aria-label": "Prefix",
      spellcheck: "false",
      autocapitalize: "off",
      oninput: () => location.replace(linkTo(this.query.tab, this.filter.value)),
    });
    this.create = h("button.primary", { onclick: () => createKey(this.query.prefix, this.refresh) }, "New key");
    this.toolbar = h("div.row", this.filter, this.create);
    this.notice = h("div", { role: "status" });
    this.list = h("div.card.data-list", { tabindex: -1 });
    root.append(h("div.stack.data-view", this.tabs, this.toolbar, this.notice, this.list));
  }

  refresh = () => this.poller?.now();

  show() {
    const { tab, prefix } = currentRoute();
    const link = ([name, { title }]) => h("a", { href: linkTo(name), "aria-current": name === tab && "page" }, title);
    patch(this.tabs, Object.entries(TABS).map(link));
    if (this.filter.value !== prefix) this.filter.value = prefix;
    this.toolbar.hidden = tab === "leases";
    this.create.hidden = tab !== "keys" || isReadOnly();
    if (tab !== this.query?.tab) patch(this.list, h("p.empty", "Loading…"));
    this.select({ tab, prefix, cursors: [] });
  }

  hide() {
    this.poller?.stop();
    this.poller = null;
  }

  /** Switch to another page. `query.cursors` has the start of every page after the first, up to that one. */
  select(query) {
    this.query = query;
    if (this.poller) this.poller.now();
    else this.poller = poll(() => this.load(this.query), POLL_MS);
  }

  async load(query) {
    if (query === this.rendered && performance.now() < this.pausedUntil) return;
    try {
      const prefix = unescaped(query.prefix);
      const page = await get(`/api/${query.tab}`, { prefix: encode(prefix), cursor: query.cursors.at(-1) });
      if (query === this.query) this.render(query, prefix, page);
    } catch (error) {
      if (query === this.query) this.renderError(error);
    }
  }

  render(query, prefix, page) {
    const { title, table, render, note, pauseMs = 0 } = TABS[query.tab];
    const hadFocus = this.list.contains(document.activeElement);
    const stale = "Stale: no quorum responded. This is one node's copy, which may lack recent writes.";
    const heading = note
      ? [h("h2", title), h("span.muted", note)]
      : [h("div.grow", breadcrumbs(prefix)), h("span.muted", keyCount(page.total))];
    const open = (key) => editKey(key, this.refresh);
    const content = render?.(page) ?? (page.rows.length ? table(page.rows, open, prefix) : empty(query));
    patch(this.notice, page.stale && h("p.notice.warn", stale));
    patch(this.list, h("header", heading, this.pager(query, page.next)), content);
    // The focused row disappears when a folder is opened or a key is deleted.
    if (hadFocus && !this.list.contains(document.activeElement)) this.list.focus({ preventScroll: true });
    if (query !== this.rendered) scrollTo(0, 0);
    this.rendered = query;
    this.pausedUntil = performance.now() + pauseMs;
  }

  renderError(error) {
    const denied = error.code === "permission_denied";
    const keepRows = this.rendered === this.query && !denied;
    patch(this.notice, h(`p.notice.${denied ? "warn" : "bad"}`, keepRows && "Stale: ", error.message));
    if (keepRows) return;
    patch(this.list, h("p.empty", denied ? "Enter a prefix that the console's credentials may read." : "No data."));
  }

  pager(query, next) {
    const { cursors } = query;
    if (!cursors.length && next === null) return null;
    const button = (text, target) => {
      const onclick = () => target && this.select({ ...query, cursors: target });
      return h("button.small", { "aria-disabled": !target, onclick }, text);
    };
    return h(
      "nav.row",
      { "aria-label": "Pages" },
      button("Previous", cursors.length > 0 && cursors.slice(0, -1)),
      h("span", `Page ${cursors.length + 1}`),
      button("Next", next !== null && [...cursors, next]),
    );
  }
}

function empty({ tab, prefix, cursors }) {
  if (cursors.length) return h("p.empty", `No more ${tab}.`);
  if (prefix) return h("p.empty", `No ${tab} with this prefix.`);
  return h("p.empty", `No ${tab} yet. Try `, h("code", TABS[tab].example));
}
