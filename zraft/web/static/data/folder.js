// Deletes a folder: counts its keys, asks for confirmation, and then deletes them batch by batch.

import { get, isOutcomeUnknown, post } from "../api.js";
import { confirmAction, openDialog, toast } from "../dialogs.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { keyCount, nameOf } from "./tables.js";

const OUTCOME_UNKNOWN = "The outcome of the last batch is unknown. Delete the folder again to continue.";

/** Delete the keys under a base64url prefix, if the user confirms it. */
export async function deleteFolder(prefix) {
  try {
    const { keys, revision } = await get("/api/folder", { prefix });
    const locks = await get("/api/locks", { prefix });
    if (document.querySelector("dialog")) return; // a double click
    if (!keys) return toast("This folder is already empty.");
    const message = [h("strong", keyCount(keys)), " in ", nameOf(prefix), " and its subfolders will be deleted."];
    if (locks.rows.length) {
      const example = nameOf(locks.rows[0].name);
      message.push(h("strong", " This breaks locks or elections that are in use, such as ", example, "."));
    }
    if (await confirmAction({ title: "Delete this folder?", message, action: `Delete ${keyCount(keys)}` })) {
      await deleteBatches(prefix, revision, keys);
    }
  } catch (error) {
    toast(error.message, "bad");
  }
}

async function deleteBatches(prefix, revision, total) {
  const progress = h("progress.folder-progress", { max: total, value: 0, "aria-label": "Deleted keys" });
  const status = h("div", { role: "status" });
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
    toast(kept ? `${summary()} Kept ${keyCount(kept)} created in the meantime.` : summary());
  } catch (error) {
    const cause = isOutcomeUnknown(error) ? OUTCOME_UNKNOWN : error.message;
    if (!dialog.open) return toast(`${summary()} ${cause}`, "bad");
    status.replaceChildren(h("p.notice.bad", `${summary()} ${cause}`));
    close.textContent = "Close";
  }
}
