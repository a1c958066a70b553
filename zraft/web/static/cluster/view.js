// The cluster view. Each panel is a pure function of the latest sample.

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
const STYLES = ["cluster.css", "diagrams.css"];

/** Render the cluster view into `root`, and keep it up to date while it is visible. */
export async function mount(root) {
  await Promise.all(STYLES.map((name) => loadStyles(new URL(name, import.meta.url))));

  function show() {
    if (root.hidden) return;
    const cluster = viewModel(store);
    patch(root, h("div.dashboard", { "data-offline": cluster.offline }, PANELS.map((panel) => panel(cluster))));
  }

  subscribe(show);
  return { show };
}
