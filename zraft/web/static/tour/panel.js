// The guided tour. Steps run on the server, so closing the page cannot interrupt one before it has healed its faults.

import { act } from "../actions.js";
import { get, poll } from "../api.js";
import { h, loadStyles, patch } from "../dom.js";

const POLL_MS = 500;
const PAPER = { href: "https://raft.github.io/raft.pdf", target: "_blank", rel: "noreferrer" };
const SPOTLIGHTS = { kill: "nodes", election: "topology", minority: "topology" };
const BADGES = { running: ["info", "Running…"], verified: ["ok", "Verified"], failed: ["bad", "Failed"] };

/** Create the tour panel in `root`. */
export async function mount(root, { close }) {
  await loadStyles(new URL("tour.css", import.meta.url));
  root.addEventListener("keydown", (event) => event.key === "Escape" && close());
  return new TourPanel(root, close);
}

class TourPanel {
  steps = [];
  selected = 0;
  error = null;

  constructor(root, close) {
    Object.assign(this, { root, close });
  }

  show() {
    location.hash = "#/cluster";
    this.poller ??= poll(() => this.load(), POLL_MS);
    this.select(this.selected);
  }

  hide() {
    this.poller?.stop();
    this.poller = null;
    delete document.body.dataset.spotlight;
  }

  async load() {
    const before = this.steps[this.selected];
    try {
      this.steps = (await get("/api/tour")).steps;
      this.error = null;
    } catch (error) {
      this.error = error.message;
    }
    if (before) this.render();
    else this.select(Math.max(0, this.steps.findIndex((step) => step.state === "running")));
    if (before && before.observations.length < this.steps[this.selected].observations.length) {
      this.root.querySelector(".tour-result")?.scrollIntoView({ block: "nearest" });
    }
  }

  select(index) {
    this.selected = index;
    this.render();
    this.root.querySelector(".tour-run")?.focus();
  }

  run(step) {
    location.hash = "#/cluster";
    const run = async (post) => {
      this.steps = (await post(`/api/tour/${step.id}`)).steps;
      document.querySelector(`#cluster .${document.body.dataset.spotlight}`)?.scrollIntoView({ block: "nearest" });
      this.render();
    };
    act("tour", () => ({ inUse: [], run })); // every step leaves a quorum running, which renews the leases
  }

  render() {
    if (!this.poller) return;
    document.body.dataset.spotlight = SPOTLIGHTS[this.steps[this.selected]?.id] ?? "logs";
    const close = h("button.quiet", { "aria-label": "Close the tour", onclick: this.close }, "✕");
    patch(
      this.root,
      h("header.tour-header", h("h2", "Raft in six steps"), close),
      h("p.muted", "Each step acts on this cluster, measures the result and heals its own faults."),
      this.error && h("p.notice.bad", { role: "alert" }, this.error),
      h("ol.tour-steps", this.steps.map((step, index) => this.item(step, index))),
    );
  }

  item(step, index) {
    const isOpen = index === this.selected;
    const tone = BADGES[step.state]?.[0] ?? "";
    const marker = h(`span.tour-marker.${tone}`, step.state === "verified" ? "✓" : index + 1);
    const title = h("button.quiet", { "aria-expanded": isOpen, onclick: () => this.select(index) }, marker, step.title);
    return h("li", { key: step.id }, h("h3", title), isOpen && this.details(step, index));
  }

  details(step, index) {
    const isDone = step.state === "verified";
    const isLast = index === this.steps.length - 1;
    const run = { "aria-disabled": Boolean(step.unavailable), onclick: () => step.unavailable || this.run(step) };
    const next = { onclick: () => (isLast ? this.close() : this.select(index + 1)) };
    return h(
      "div.stack.tour-details",
      h("p", step.text),
      h("a", PAPER, `Raft paper, ${step.section}`),
      step.unavailable && step.state !== "running" && h("p.notice.warn", step.unavailable),
      h(
        "div.row",
        h(isDone ? "button.tour-run" : "button.tour-run.primary", run, isDone ? "Run again" : step.action),
        h(isDone ? "button.primary" : "button", next, isLast ? "Finish" : "Next"),
      ),
      h("div", { role: "log" }, step.state && result(step)),
    );
  }
}

function result({ state, observations, error, note }) {
  const [tone, text] = BADGES[state];
  return h(
    "div.tour-result",
    h("div.tour-header", h("strong", "Observed"), h(`span.badge.${tone}`, text)),
    h("ul", observations.map((observation) => h("li", observation))),
    error && h("p.notice.bad", error),
    Boolean(note) && h("p.tour-note", h("strong", "Why? "), note),
  );
}
