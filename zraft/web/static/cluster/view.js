// The cluster view. Each panel is a function of the latest sample, and may request a redraw.

import { h, loadStyles, patch } from "../dom.js";
import { store, subscribe } from "../store.js";
import { latencyChart, throughputChart } from "./charts.js";
import { logs } from "./logs.js";
import { viewModel } from "./model.js";
import { nodeCards } from "./nodes.js";
import { summary } from "./summary.js";
import { timeline } from "./timeline.js";
import { topology } from "./topology.js";

const PANELS = [summary, topology, logs, nodeCards, throughputChart, latencyChart, timeline];
const INLINE_NAME_LENGTH = 5; // what fits beside the role in the narrowest card
const STYLES = ["cluster.css", "diagrams.css"];

/** Render the cluster view into `root`, and keep it up to date while it is visible. */
export async function mount(root) {
  await Promise.all(STYLES.map((name) => loadStyles(new URL(name, import.meta.url))));

  function show() {
    if (root.hidden) return;
    const cluster = viewModel(store);
    const hasLongNames = cluster.nodes.some((node) => node.id.length > INLINE_NAME_LENGTH);
    const attributes = { "data-offline": cluster.offline, "data-long-names": hasLongNames };
    patch(root, h("div.dashboard", attributes, PANELS.map((panel) => panel(cluster, show))));
  }

  subscribe(show);
  return { show };
}
