// The dialog that creates, edits and deletes a key. Every write is guarded by the revision that the user has seen.

import { get, poll, post } from "../api.js";
import { confirmAction, openDialog, toast } from "../dialogs.js";
import { h, patch } from "../dom.js";
import { count } from "../format.js";
import { store } from "../store.js";
import { decode, encode, label, unescaped } from "./bytes.js";
import { ValueField } from "./value-field.js";

const POLL_MS = 2000;
const OUTCOME_UNKNOWN =
  "Outcome unknown: the change may have been applied, or may still be. " +
  "You can try again: if the key has changed, you will see a conflict.";

const revisionOf = (entry) => entry?.mod_revision ?? "0";

/** Return whether the console's options or credentials forbid all writes. */
export function isReadOnly() {
  return store.cluster.read_only || store.cluster.role === "read";
}

/** Open the editor for an existing base64url key. */
export async function editKey(key, onClose) {
  try {
    const { entry, stale } = await get("/api/entry", { key });
    if (document.querySelector("dialog.editor")) return; // a double click
    if (entry) new Editor({ entry, stale, onClose });
    else toast("This key no longer exists.", "bad");
  } catch (error) {
    toast(error.message, "bad");
  }
}

/** Open the editor for a new key, whose name starts as the escaped text `prefix`. */
export function createKey(prefix, onClose) {
  new Editor({ prefix, onClose });
}

class Editor {
  constructor({ entry = null, stale = false, prefix = "", onClose }) {
    const readOnly = isReadOnly();
    const onError = (message) => this.report(message);
    const button = (kind, text, onclick) => h(kind, { type: "button", onclick }, text);
    this.key = entry?.key ?? null;
    this.busy = false;
    this.name = h("input.mono", { value: prefix, required: true, oninput: () => this.setBase(null, false) });
    this.draft = new ValueField("Value", { readOnly, onError });
    this.stored = new ValueField("Stored value", { readOnly: true, onError });
    this.facts = h("dl.entry-facts");
    this.freshness = h("div", { role: "status" });
    this.problem = h("div", { role: "alert", tabindex: -1 });
    this.saveButton = h("button.primary", { hidden: readOnly });
    this.deleteButton = button("button.danger", "Delete", () => this.remove());
    const form = h(
      "form.stack",
      { spellcheck: "false", autocapitalize: "off", onsubmit: (event) => this.save(event) },
      !entry && h("label.field", "Key", this.name),
      [this.facts, this.freshness, this.problem],
      h("div.versions", this.draft.element, this.stored.element),
      h(
        "div.row",
        h("span.grow", entry && !readOnly && this.deleteButton),
        [button("button", "Close", (event) => this.close(event)), this.saveButton],
      ),
    );
    this.load(entry);
    this.showFreshness({ entry, stale });
    this.open(form, onClose);
  }

  open(form, onClose) {
    const warnOfDraft = (event) => this.hasDraft() && event.preventDefault();
    const poller = this.key === null ? null : poll(() => this.checkForChanges(), POLL_MS);
    this.dialog = openDialog(this.key === null ? "New key" : label(this.key), form);
    this.dialog.classList.add("editor");
    (this.key === null ? this.name : this.draft.area).focus();
    this.name.selectionStart = this.name.value.length;
    this.dialog.oncancel = (event) => event.target === this.dialog && this.close(event);
    this.dialog.onkeydown = (event) => {
      // Browsers do not let a page prevent a repeated `cancel` event.
      if (event.key === "Escape" && !event.isComposing) this.close(event);
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !this.saveButton.hidden) {
        event.preventDefault();
        if (!this.isConflict) form.requestSubmit();
      }
    };
    // Neither a repeated shortcut nor a double click may resolve a conflict that its first half revealed.
    this.saveButton.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
    addEventListener("beforeunload", warnOfDraft);
    this.dialog.onclose = () => {
      removeEventListener("beforeunload", warnOfDraft);
      poller?.stop();
      onClose();
    };
  }

  load(entry) {
    this.original = entry?.value ?? "";
    this.draft.load(decode(this.original));
    this.setBase(entry, false);
  }

  /** Show `entry`, which is null for a missing key, as the version that the next write replaces. */
  setBase(entry, isConflict) {
    this.base = entry;
    this.isConflict = isConflict;
    this.draft.rename(isConflict ? "Your draft" : "Value");
    this.stored.element.hidden = !(isConflict && entry);
    if (isConflict && entry) this.stored.load(decode(entry.value));
    this.saveButton.textContent = !entry ? "Create" : isConflict ? "Overwrite" : "Save";
    this.deleteButton.hidden = !entry;
    patch(this.facts, entry && facts(entry));
    patch(this.freshness);
    patch(this.problem);
  }

  hasDraft() {
    try {
      return encode(this.draft.read()) !== this.original;
    } catch {
      return true;
    }
  }

  async close(event) {
    event.preventDefault();
    const question = { title: "Discard your draft?", message: "It has not been saved.", action: "Discard" };
    if (!this.busy && (!this.hasDraft() || (await confirmAction(question)))) this.dialog.close();
  }

  report(message, tone = "bad") {
    patch(this.problem, h(`p.notice.${tone}`, message));
    // Leaving the button also keeps a second Enter from overwriting a version that the user has not read.
    this.problem.focus();
  }

  async checkForChanges() {
    const base = this.base;
    const found = await get("/api/entry", { key: this.key, keys_only: 1 }).catch(() => ({ stale: true }));
    if (base === this.base && !this.busy) this.showFreshness(found);
  }

  showFreshness({ entry, stale }) {
    let content = null;
    if (stale) content = "Stale: no quorum has confirmed that this value is current.";
    else if (revisionOf(entry) !== revisionOf(this.base)) {
      const show = h("button.small", { type: "button", onclick: () => this.showLatest() }, "Show latest");
      content = entry ? [h("span.grow", "This key has changed since you opened it."), show] : "This key was deleted.";
    }
    patch(this.freshness, content && h("p.notice.warn.row", content));
  }

  async showLatest() {
    try {
      const { entry } = await get("/api/entry", { key: this.key });
      if (this.hasDraft() || !entry) this.setBase(entry, true);
      else this.load(entry);
      this.draft.area.focus();
    } catch (error) {
      this.report(error.message);
    }
  }

  save(event) {
    event.preventDefault();
    try {
      const key = this.key ?? encode(unescaped(this.name.value));
      this.write("/api/entry", { key, value: encode(this.draft.readForSaving()) }, "Saved");
    } catch (error) {
      this.report(error.message);
    }
  }

  async remove() {
    const message = h("span", h("bdi.mono", label(this.key)), " will be deleted permanently.");
    if (await confirmAction({ title: "Delete this key?", message, action: "Delete key" })) {
      await this.write("/api/entry/delete", { key: this.key }, "Deleted");
    }
  }

  async write(path, body, verb) {
    if (this.busy) return;
    // Text typed during the request would be lost when the dialog closes.
    this.setBusy(true);
    try {
      const result = await post(path, { ...body, mod_revision: revisionOf(this.base) });
      if (result.succeeded) {
        this.dialog.close();
        toast(`${verb} at revision ${count(result.revision)}.`);
      } else {
        const message = describeConflict(this.base, result.entry, body.value);
        this.setBase(result.entry, true);
        this.report(message, "warn");
      }
    } catch (error) {
      // A response lost between the browser and the console is as ambiguous as one lost in the cluster.
      if (["outcome_unknown", "unreachable"].includes(error.code)) this.report(OUTCOME_UNKNOWN, "warn");
      else this.report(error.message);
    } finally {
      this.setBusy(false);
    }
  }

  setBusy(busy) {
    this.busy = this.draft.element.inert = this.name.readOnly = this.saveButton.ariaDisabled = busy;
  }
}

function describeConflict(base, stored, draft) {
  if (!stored) return "Conflict: the key has been deleted. Create stores your draft as a new key, without a lease.";
  if (stored.value === draft) return `The key already has this value, since revision ${count(stored.mod_revision)}.`;
  const cause = base ? `was modified at revision ${count(stored.mod_revision)}` : "already exists";
  return `Conflict: the key ${cause}, so your change was not applied. Compare both versions before you continue.`;
}

function facts(entry) {
  return Object.entries({
    Version: count(entry.version),
    Created: `revision ${count(entry.create_revision)}`,
    Modified: `revision ${count(entry.mod_revision)}`,
    Lease: entry.lease ?? "none",
  }).map(([name, value]) => h("div", h("dt.muted", name), h("dd", value)));
}
