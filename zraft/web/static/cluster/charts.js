// Throughput and latency over the last two minutes.

import { h } from "../dom.js";
import { clock, compact } from "../format.js";
import { panel, percent } from "./panel.js";

const WINDOW_SECONDS = 120;
const MAX_GAP_SECONDS = 4;
const ARROW_SECONDS = { ArrowLeft: -1, ArrowRight: 1 };

/** The time that the user points at, or null. Both charts share it, and their legends show its values. */
let cursor = null;

/** Render reads and writes per second. */
export function throughputChart(cluster, redraw) {
  return chart(cluster, redraw, "Throughput", "ops/s", { writes: "writes", reads: "reads" }, "No samples yet");
}

/** Render the write latency. The 99th percentile is the upper bound of a histogram bucket. */
export function latencyChart(cluster, redraw) {
  return chart(cluster, redraw, "Write latency", "ms", { mean_ms: "mean", p99_ms: "p99 ≤" }, "No recent writes");
}

function chart({ history, events, time, offline }, redraw, title, unit, labels, emptyText) {
  const fields = Object.keys(labels);
  const x = (item) => Math.min(1, 1 - (time - item.time) / WINDOW_SECONDS);
  const samples = history.filter((sample) => x(sample) >= 0);
  const values = samples.flatMap((sample) => fields.map((field) => sample[field])).filter((value) => value != null);
  const top = axisMaximum(Math.max(1, ...values));
  const current = offline && cursor === null ? null : nearest(samples, cursor ?? time);
  const legend = fields.map((field, index) =>
    h("span", h(`i.stroke.series-${index}`), `${labels[field]} `, h("b", compact(current?.[field]))),
  );
  const lines = fields.map((field, index) =>
    stretches(samples, field).map((run) => line(run.map((sample) => [x(sample), 1 - sample[field] / top]), index)),
  );
  // An event before the first sample only reports the leader that the console found.
  const elections = events.filter((event) => event.kind === "election" && event.time > samples[0]?.time);
  const plot = h(
    "svg",
    { role: "img", "aria-label": `${title} in ${unit} over the last ${WINDOW_SECONDS} seconds` },
    axes(top, unit),
    h("svg", { viewBox: "0 0 1 1", preserveAspectRatio: "none" }, lines),
    elections.map((event, index) => electionMark(event, percent(x(event)), index === elections.length - 1)),
    !values.length && h("text", { x: "50%", y: "32%", "text-anchor": "middle" }, emptyText),
    cursor !== null && current && cursorMark(current, x(current)),
  );
  return panel("chart", title, legend, h("div.plot", cursorControls(time, redraw), plot));
}

function nearest(samples, time) {
  const distance = (sample) => Math.abs(sample.time - time);
  return samples.filter((sample) => distance(sample) < MAX_GAP_SECONDS).sort((a, b) => distance(a) - distance(b))[0];
}

function cursorControls(now, redraw) {
  const move = (time) => {
    cursor = time && Math.max(now - WINDOW_SECONDS, Math.min(now, time));
    redraw();
  };
  return {
    tabindex: 0,
    role: "group",
    "aria-label": "Arrow keys select a time",
    onpointermove: (event) => {
      const { right, width } = event.currentTarget.getBoundingClientRect();
      move(now - (WINDOW_SECONDS * (right - event.clientX)) / width);
    },
    onkeydown: ({ key }) => {
      if (key in ARROW_SECONDS) move((cursor ?? now) + ARROW_SECONDS[key]);
    },
    onpointerleave: () => move(null),
    onblur: () => move(null),
  };
}

function cursorMark(sample, share) {
  const x = percent(share);
  const side = share > 0.5 ? { dx: -4, "text-anchor": "end" } : { dx: 4 };
  return [h("line.cursor", { x1: x, x2: x, y2: "100%" }), h("text", { x, y: 12, ...side }, clock(sample.time))];
}

function axisMaximum(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * [1, 2, 3, 4, 6, 8, 10].find((step) => step * magnitude >= value);
}

function axes(top, unit) {
  const rows = [0, 0.5, 1].map((share) => [
    h("line.grid", { x2: "100%", y1: percent(share), y2: percent(share) }),
    h("text", { x: -6, y: percent(share), dy: 4, "text-anchor": "end" }, compact(top * (1 - share))),
  ]);
  const times = [0, 0.25, 0.5, 0.75, 1].map((share) => {
    const label = share === 1 ? "0 s" : `−${WINDOW_SECONDS * (1 - share)} s`;
    return h("text", { x: percent(share), y: "100%", dy: 16, "text-anchor": "middle" }, label);
  });
  return [rows, times, h("text", { y: -5 }, unit)];
}

/** Split a series where measurements are missing, so that no line is drawn through a gap. */
function stretches(samples, field) {
  const runs = [];
  samples.forEach((sample, index) => {
    if (sample[field] == null) return;
    const previous = samples[index - 1];
    if (previous?.[field] == null || sample.time - previous.time > MAX_GAP_SECONDS) runs.push([]);
    runs.at(-1).push(sample);
  });
  return runs;
}

function line(points, series) {
  const d = `M${points.map((point) => point.map((value) => value.toFixed(4))).join("L")}`;
  if (points.length === 1) return h(`path.line.dot.series-${series}`, { d: `${d}h0.001` });
  const area = series === 0 && h("path.area", { d: `${d}V1H${points[0][0]}z` });
  return [area, h(`path.line.series-${series}`, { d })];
}

function electionMark(event, x, labeled) {
  // Near the left edge, the label would cover the unit.
  const label = labeled && parseFloat(x) > 40 && h("text", { x, y: -5, dx: 4, "text-anchor": "end" }, "election");
  return h("g", h("title", event.text), h("line.election", { x1: x, x2: x, y2: "100%" }), label);
}
