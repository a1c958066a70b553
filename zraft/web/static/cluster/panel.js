// Building blocks of the panels.

import { h } from "../dom.js";

/** A card with a title, and a note or legend beside it. */
export function panel(classes, title, note, ...content) {
  const header = h("header", h("h2", title), h("div.note", note));
  return h(`section.card.panel.${classes}`, { "aria-label": title }, header, content);
}

/** Format a fraction as an SVG length. Percentages follow the layout without scaling the text or measuring it. */
export function percent(fraction) {
  return `${(100 * fraction).toFixed(2)}%`;
}
