// The dialog that creates, edits, restores and deletes a key. Every write is guarded by the revision that the user saw.

import { act, confirmAction } from "../actions.js";
import { get, poll } from "../api.js";
import { openDialog, toast } from "../dialogs.js";
import { h, patch } from "../dom.js";
import { count, timeIn } from "../format.js";
import { mayWrite } from "./access.js";
import { decode, encode, escaped, fileName, label } from "./bytes.js";
import { History } from "./history.js";
import { inspectJson, jsonError } from "./json.js";
import { NameField } from "./name-field.js";
import { linkToKey, showKeyInAddress } from "./route.js";
import { TtlField } from "./ttl-field.js";
import { ValueField } from "./value-field.js";

const POLL_MS = 2000;
/** A lease is read again only when it is about to expire, because the node sends all of its keys each time. */
const LEASE_REFRESH_MS = 30_000;
const JOB_IS_GONE = "This job was requeued or deleted, so your draft was not saved: a second copy could run twice.";

/** The cluster does not record why a key was removed. */
const howRemoved = (entry) => (entry?.lease ? "has expired, or was deleted" : "was deleted");
const revisionOf = (entry) => entry?.mod_revision ?? "0";
let openEditor = null;
const savedRevisions = new Map();

/** Return the revision of a listed key that the user has seen last. A list may not show the user's own edit yet. */
export function seenRevision({ key, mod_revision: listed }) {
  const saved = savedRevisions.get(key) ?? listed;
  return BigInt(saved) > BigInt(listed) ? saved : listed;
}

/** Open the editor for a base64url key. If the key does not exist, the editor shows its history. */
export async function editKey(key, onClose) {
  try {
    const found = await get("/api/entry", { key });
    if (openEditor?.key === key) return; // a double click
    await openEditor?.close(); // a link was opened over another key
    if (openEditor?.dialog.open) showKeyInAddress(openEditor.key);
    else openEditor = new Editor({ key, found, onClose });
  } catch (error) {
    toast(error.message, "bad");
  }
}

/** Open the editor for a new key, whose name starts as the escaped text `prefix`. */
export function createKey(prefix, onClose) {
  openEditor = new Editor({ prefix, onClose });
}

class Editor {
  constructor({ key = null, found = {}, prefix = "", onClose }) {
    const { entry = null, stale, read_only_reason: readOnlyReason = null, is_job: isJob = false } = found;
    const readOnly = readOnlyReason !== null || (key !== null && !mayWrite(decode(key)));
    const options = { onError: (message) => this.report(message), fileName: () => fileName(this.targetKey()) };
    const button = (kind, text, onclick) => h(kind, { type: "button", onclick }, text);
    this.key = key;
    this.readOnly = readOnly;
    this.isJob = isJob;
    this.busy = false;
    this.name = new NameField(prefix, () => this.onRename());
    this.draft = new ValueField("Value", { ...options, readOnly });
    this.stored = new ValueField("Stored value", { ...options, readOnly: true });
    this.history = new History({ ...options, onRestore: !readOnly && ((version) => this.restore(version)) });
    this.ttl = new TtlField();
    this.facts = h("dl.entry-facts");
    this.freshness = h("div", { role: "status" });
    this.problem = h("div", { role: "alert", tabindex: -1 });
    this.saveButton = h("button.primary", { onclick: (event) => this.onSaveClick(event) });
    this.deleteButton = button("button.danger", "Delete", () => this.remove());
    this.historyButton = button("button", "History", () => this.showHistory(this.history.element.hidden));
    this.historyButton.ariaExpanded = false;
    const form = h(
      "form.stack",
      { spellcheck: "false", autocapitalize: "off", onsubmit: (event) => this.onSubmit(event) },
      key === null && this.name.elements,
      [this.facts, this.freshness, this.problem],
      found.job_error && h("div.job-failure", h("span.muted", "Last error"), h("bdi", found.job_error)),
      entry && readOnlyReason && h("p.muted", readOnlyReason),
      h("div.versions", this.draft.element, this.stored.element, this.history.element),
      !readOnly && (!isJob || Boolean(entry?.lease)) && this.ttl.element,
      h(
        "div.row",
        key !== null && !readOnly && this.deleteButton,
        this.historyButton,
        // Browsers offer the clipboard only on localhost and over HTTPS. The address bar has the link too.
        key !== null && navigator.clipboard && button("button", "Copy link", (event) => this.copyLink(event.target)),
        h("span.actions.end", button("button", "Close", () => this.close()), this.saveButton),
      ),
    );
    this.load(entry);
    this.showFreshness({ entry, stale });
    this.open(form, onClose);
    if (key === null || entry) return;
    this.report("This key does not exist.", "warn");
    this.showHistory(true);
  }

  open(form, onClose) {
    const warnOfDraft = (event) => this.hasUnsavedInput() && event.preventDefault();
    const poller = this.key === null ? null : poll(() => this.checkForChanges(), POLL_MS);
    this.dialog = openDialog(this.key === null ? "New key" : label(this.key), form);
    this.dialog.classList.add("editor");
    showKeyInAddress(this.key);
    (this.key === null ? this.name.input : this.draft.area).focus();
    this.name.input.selectionStart = this.name.input.value.length;
    this.dialog.oncancel = (event) => event.target === this.dialog && this.close(event);
    this.dialog.onkeydown = (event) => {
      // Browsers do not let a page prevent a repeated `cancel` event.
      if (event.key === "Escape" && !event.isComposing) this.close(event);
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !this.saveButton.hidden) {
        event.preventDefault();
        form.requestSubmit();
      }
    };
    addEventListener("beforeunload", warnOfDraft);
    this.dialog.onclose = () => {
      removeEventListener("beforeunload", warnOfDraft);
      poller?.stop();
      if (openEditor === this) openEditor = null;
      showKeyInAddress(openEditor?.key ?? null);
      onClose();
    };
  }

  /** Return the base64url key that a write changes. Throws if the name of a new key has an invalid escape. */
  targetKey() {
    return this.key ?? encode(this.name.read());
  }

  onRename() {
    this.setBase(null, false);
    this.showHistory(false);
  }

  load(entry) {
    this.original = entry?.value ?? "";
    this.draft.load(decode(this.original));
    this.ttl.setRemovesLease(false);
    this.setBase(entry, false);
  }

  /** Show `entry`, which is null for a missing key, as the version that the next write replaces. */
  setBase(entry, isConflict) {
    this.base = entry;
    this.isConflict = isConflict;
    this.draft.rename(isConflict ? "Your draft" : "Value");
    this.stored.element.hidden = !(isConflict && entry);
    if (isConflict && entry) {
      this.stored.load(decode(entry.value));
      this.showHistory(false);
    }
    this.saveButton.textContent = !entry ? "Create" : isConflict ? "Overwrite" : "Save";
    this.saveButton.type = isConflict ? "button" : "submit"; // Enter in a field clicks the submit button
    this.saveButton.hidden = this.readOnly || (this.isJob && !entry);
    this.deleteButton.hidden = !entry;
    this.ttl.setLease(entry?.lease);
    patch(this.facts, entry && facts(entry));
    this.showExpiry(entry);
    patch(this.freshness);
    patch(this.problem);
  }

  async showExpiry(entry) {
    this.expiresAt = Infinity;
    if (!entry?.lease) return;
    const lease = await get("/api/lease", { id: entry.lease }).catch((error) => error);
    if (entry !== this.base) return;
    const left = lease.stale ? undefined : lease.left;
    patch(this.facts, facts(entry, left));
    // Restricted credentials may be allowed to read a key, but not its lease. Each denial would enter the audit log.
    if (lease.code !== "permission_denied") this.expiresAt = Date.now() + 1000 * (left ?? 0);
  }

  showHistory(visible) {
    try {
      if (visible) this.history.show(this.targetKey());
      else this.history.hide();
      this.historyButton.ariaExpanded = visible;
    } catch (error) {
      this.report(error.message);
    }
  }

  async copyLink(button) {
    try {
      await navigator.clipboard.writeText(new URL(linkToKey(escaped(decode(this.key))), location.href));
      button.textContent = "Copied"; // a toast would be behind the dialog
      setTimeout(() => (button.textContent = "Copy link"), 2000);
    } catch {
      this.report("The browser denied access to the clipboard. Copy the link from the address bar.");
    }
  }

  hasDraft() {
    try {
      return encode(this.draft.read()) !== this.original;
    } catch {
      return true;
    }
  }

  hasUnsavedInput() {
    const { ttl, remove_lease: removesLease } = this.ttl.fields();
    return this.hasDraft() || ttl !== null || removesLease;
  }

  async close(event) {
    event?.preventDefault();
    const discard = { title: "Discard your draft?", question: "It has not been saved.", action: "Discard" };
    if (!this.busy && (!this.hasUnsavedInput() || (await confirmAction(discard)))) this.dialog.close();
  }

  /** Show a message in place of the previous one, and return its element. */
  report(message, tone = "bad") {
    const notice = h(`p.notice.${tone}`, message);
    this.problem.replaceChildren(notice);
    // Leaving the button also keeps a second Enter from overwriting a version that the user has not read.
    this.problem.focus();
    return notice;
  }

  async checkForChanges() {
    const base = this.base;
    const found = await get("/api/entry", { key: this.key, keys_only: 1 }).catch((error) => ({ error }));
    if (base === this.base && !this.busy) this.showFreshness(found);
    if (this.expiresAt - Date.now() < LEASE_REFRESH_MS) await this.showExpiry(this.base);
  }

  showFreshness({ entry, stale, error }) {
    let content = null;
    if (error) content = `Stale: ${error.message}`;
    else if (stale) content = "Stale: no quorum has confirmed that this value is current.";
    else if (revisionOf(entry) !== revisionOf(this.base)) {
      const show = h("button.small", { type: "button", onclick: () => this.showLatest() }, "Show latest");
      const changed = [h("span.grow", "This key has changed since you opened it."), show];
      content = entry ? changed : `This key ${howRemoved(this.base)}.`;
    }
    patch(this.freshness, content && h("p.notice.warn.row", content));
  }

  async showLatest() {
    try {
      this.adopt((await get("/api/entry", { key: this.key })).entry);
      this.draft.area.focus();
    } catch (error) {
      this.report(error.message);
    }
  }

  /** Show a newer version: beside the draft if there is one, and otherwise in its place. */
  adopt(entry) {
    if (this.hasDraft() || !entry) return this.setBase(entry, true);
    this.load(entry);
    this.showHistory(false); // it lacks the latest version
  }

  /** Enter and Ctrl+Enter save, but only the button resolves a conflict. */
  onSubmit(event) {
    event.preventDefault();
    if (!this.isConflict) this.save();
  }

  onSaveClick({ target }) {
    if (this.isConflict && target.form.reportValidity()) this.save();
  }

  save() {
    this.change(() => {
      const value = this.draft.readForSaving();
      const error = this.base && inspectJson(decode(this.base.value)).isValid && jsonError(value);
      return {
        title: error ? "Save invalid JSON?" : "Change a key that is in use?",
        question: error && `The stored value is valid JSON, but your draft is not: ${error}`,
        action: "Save anyway",
        run: (post) => this.put(post, value, "Saved"),
      };
    });
  }

  /** Write the value of `entry`, an earlier version. It becomes the draft, so that a conflict shows it. */
  restore(entry) {
    if (!this.ttl.reportValidity()) return;
    const [hasLease, hasTtl] = [Boolean(this.base?.lease), Boolean(this.ttl.read())];
    const question = [
      `The value from revision ${count(entry.mod_revision)} will be saved as a new version.`,
      this.hasDraft() && " Your draft will be discarded.",
      hasTtl && " The key will expire after the TTL that you entered.",
      !hasTtl && entry.lease && !hasLease && " It had a lease, but will not expire without a TTL.",
      !hasTtl && !entry.lease && hasLease && " It had no lease, so the key will no longer expire.",
    ];
    const run = (post) => {
      this.draft.load(decode(entry.value));
      if (!entry.lease || !hasLease) this.ttl.setRemovesLease(true);
      return this.put(post, this.draft.read(), "Restored");
    };
    this.change(() => ({ title: `Restore version ${count(entry.version)}?`, question, action: "Restore", run }));
  }

  remove() {
    this.change(() => ({
      title: "Delete this key?",
      question: [h("bdi.mono", label(this.key)), " will be deleted."],
      action: "Delete key",
      run: (post) => this.delete(post),
    }));
  }

  /** Act on the version on display. See `act` for the plan that `prepare` returns. */
  change(prepare) {
    const report = (text, tone) => (this.dialog.open ? this.report(text, tone) : toast(text, tone));
    act(this, () => ({ ...prepare(), inUse: this.base?.in_use ?? [] }), report);
  }

  async put(post, value, verb) {
    const body = { key: this.targetKey(), value: encode(value), ...this.ttl.fields() };
    // The nodes would refuse the revision guard first, and so ask for read permission.
    if (!mayWrite(decode(body.key))) return ["The console's credentials have no write permission for this key.", "bad"];
    const { succeeded, revision, entry } = await this.write(post, "/api/entry", body);
    if (succeeded) {
      savedRevisions.set(body.key, revision);
      return this.finish(`${verb} at revision ${count(revision)}.`, "ok");
    }
    const message = this.isJob && !entry ? JOB_IS_GONE : describeConflict(this.base, entry, body.value);
    this.setBase(entry, true);
    return [message, "warn"];
  }

  async delete(post) {
    const { succeeded, revision, entry } = await this.write(post, "/api/entry/delete", { key: this.key });
    if (succeeded) return this.finish(`Deleted at revision ${count(revision)}.`, "ok");
    if (!entry) return this.finish("The key had already been deleted, or had expired.", "info");
    this.adopt(entry);
    return [`Conflict: the key was modified at revision ${count(entry.mod_revision)}, so it was not deleted.`, "warn"];
  }

  finish(...outcome) {
    this.dialog.close();
    return outcome;
  }

  async write(post, path, body) {
    // Text typed during the request would be lost when the dialog closes.
    this.setBusy(true);
    try {
      return await post(path, { ...body, mod_revision: revisionOf(this.base) });
    } finally {
      this.setBusy(false);
    }
  }

  setBusy(busy) {
    this.busy = this.draft.element.inert = this.history.element.inert = busy;
    this.name.input.readOnly = this.saveButton.ariaDisabled = busy;
  }
}

function describeConflict(base, stored, draft) {
  if (!stored) return `Conflict: the key ${howRemoved(base)}. Create stores your draft as a new key, without a lease.`;
  if (stored.value === draft) {
    return `Nothing was written: the key already has this value, since revision ${count(stored.mod_revision)}.`;
  }
  const cause = base ? `was modified at revision ${count(stored.mod_revision)}` : "already exists";
  return `Conflict: the key ${cause}, so your change was not applied. Compare both versions before you continue.`;
}

function facts(entry, secondsLeft) {
  return Object.entries({
    Version: count(entry.version),
    Created: `revision ${count(entry.create_revision)}`,
    Modified: `revision ${count(entry.mod_revision)}`,
    Lease: entry.lease ?? "none",
    ...(secondsLeft > 0 && { "Expires unless renewed": timeIn(secondsLeft) }),
  }).map(([name, value]) => h("div", h("dt.muted", name), h("dd", value)));
}
