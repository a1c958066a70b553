import { h, patch } from "../dom.js";

/** Render the cluster view into `root`. */
export function mount(root) {
  patch(root, h("h2", "Cluster"));
}
