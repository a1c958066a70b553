// Modal dialogs and notifications.

import { h } from "./dom.js";

/** Open a modal dialog and return it. Closing removes it and restores the focus. */
export function openDialog(title, ...children) {
  const dialog = h("dialog", { "aria-label": title }, h("div.stack", h("h2", title), children));
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Show a notification, replacing the previous one. `tone` is "ok", "info", "warn" or "bad". */
export function toast(text, tone = "ok") {
  const notice = h(`p.notice.${tone}`, text);
  document.getElementById("toasts").replaceChildren(notice);
  setTimeout(() => notice.remove(), tone === "ok" ? 4000 : 10_000);
}
