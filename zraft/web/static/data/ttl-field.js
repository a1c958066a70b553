// A form field for the optional TTL of a write. It says what happens to the key's lease.

import { h } from "../dom.js";

const UNITS = { seconds: 1, minutes: 60, hours: 3600, days: 86_400 };

export class TtlField {
  #lease = null;

  constructor() {
    const options = Object.entries(UNITS).map(([name, value]) => h("option", { value }, name));
    this.amount = h("input", { type: "number", min: 1, max: 1e9, oninput: () => this.#explain() });
    this.unit = h("select", { "aria-label": "Unit" }, options);
    this.permanent = h("input", { type: "checkbox", onchange: () => this.#explain() });
    this.removal = h("label.row", this.permanent, "Remove the lease");
    this.effect = h("span.muted");
    const amount = h("label.row", h("strong", "TTL"), this.amount);
    this.element = h("div.row.ttl-field", amount, this.unit, this.removal, this.effect);
  }

  /** Set the id of the lease that the key has now, if any. */
  setLease(lease) {
    this.#lease = lease;
    this.#explain();
  }

  /** Choose whether a write without a TTL removes the key's lease, including one that a conflict reveals later. */
  setRemovesLease(removesLease) {
    this.permanent.checked = removesLease;
    this.#explain();
  }

  /** Return the fields of a write that has the effect on display. */
  fields() {
    return { ttl: this.read(), remove_lease: this.permanent.checked };
  }

  /** Return whether the field is empty or valid. If not, the browser says why. */
  reportValidity() {
    return this.amount.reportValidity();
  }

  /** Return the seconds as a decimal string, or null if the field is empty. */
  read() {
    return this.amount.value ? String(this.amount.value * this.unit.value) : null;
  }

  #explain() {
    const withTtl = this.#lease
      ? "This replaces the key's lease, and is not renewed."
      : "The key will be deleted after this time.";
    const without = this.#lease && !this.permanent.checked ? "the key keeps its lease" : "the key never expires";
    this.effect.textContent = this.amount.value ? withTtl : `Without a TTL, ${without}.`;
    this.removal.hidden = !this.#lease || Boolean(this.amount.value);
  }
}
