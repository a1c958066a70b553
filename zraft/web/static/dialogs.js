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
  document.querySelector("#toasts > :not(.pending)")?.remove();
  document.getElementById("toasts").append(notice);
  setTimeout(() => notice.remove(), tone === "ok" ? 4000 : 10_000);
}

/** Show `text` until `promise` settles, and return its result. The outcome of another action does not replace it. */
export function whilePending(text, promise) {
  const notice = h("p.notice.info.pending", text);
  document.getElementById("toasts").append(notice);
  return promise.finally(() => notice.remove());
}
