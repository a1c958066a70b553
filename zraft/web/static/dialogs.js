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

/** Ask before a destructive action. Resolves to whether the user confirmed it. */
export function confirmAction({ title, message, action }) {
  const cancel = h("button", { autofocus: true, onclick: () => dialog.close() }, "Cancel");
  const confirm = h("button.primary.danger", { onclick: () => dialog.close("confirmed") }, action);
  const dialog = openDialog(title, h("p", message), h("div.actions", cancel, confirm));
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "confirmed")));
}

/** Show a notification, replacing the previous one. `tone` is "ok" or "bad". */
export function toast(text, tone = "ok") {
  const notice = h(`p.notice.${tone}`, text);
  document.getElementById("toasts").replaceChildren(notice);
  setTimeout(() => notice.remove(), tone === "ok" ? 4000 : 10_000);
}
