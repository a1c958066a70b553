// Deletes a folder: counts its keys, asks for confirmation, and then deletes them batch by batch.

import { act } from "../actions.js";
import { get } from "../api.js";
import { openDialog, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { keyCount, nameOf } from "./tables.js";

/** Delete the keys under a base64url prefix, if the user confirms it. */
export function deleteFolder(prefix) {
  return act("delete a folder", async () => {
    const { keys, revision } = await get("/api/folder", { prefix });
    if (!keys) return toast("This folder is already empty.", "info");
    return {
      title: "Delete this folder?",
      question: [h("strong", keyCount(keys)), " in ", nameOf(prefix), " and its subfolders will be deleted."],
      action: `Delete ${keyCount(keys)}`,
      inUse: await get("/api/in-use", { prefix }), // after the count, so it includes all that the count does
      run: (post) => deleteBatches(post, prefix, revision, keys),
    };
  });
}

async function deleteBatches(post, prefix, revision, total) {
  const progress = h("progress.folder-progress", { max: total, value: 0, "aria-label": "Deleted keys" });
  const status = h("div.stack", { role: "status" });
  const close = h("button", { onclick: () => dialog.close() }, "Stop");
  const dialog = openDialog("Deleting the folder", progress, status, h("div.actions", close));
  let [deleted, kept, cursor] = [0, 0, ""];
  const summary = () => `Deleted ${cursor === null ? keyCount(deleted) : `${count(deleted)} of ${keyCount(total)}`}.`;
  try {
    while (cursor !== null && dialog.open) {
      const batch = await post("/api/folder/delete", { prefix, revision, cursor });
      [deleted, kept, cursor] = [deleted + batch.deleted, kept + batch.kept, batch.next];
      progress.value = deleted;
      status.textContent = summary();
    }
    dialog.close();
    if (kept) return [`${summary()} Kept ${keyCount(kept)} written in the meantime.`, "warn"];
    return [summary(), cursor === null ? "ok" : "warn"];
  } catch (error) {
    const text = `${summary()} ${error.message}`;
    if (!dialog.open) return [text, "bad"];
    status.replaceChildren(h("p.notice.bad", text), h("p", "Delete the folder again to continue."));
    close.textContent = "Close";
  }
}
