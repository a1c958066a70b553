// A form field for the name of a new key. A backslash is an ordinary character, unless the user chooses escapes.

import { h } from "../dom.js";
import { unescaped } from "./bytes.js";

export class NameField {
  /** The name starts as the escaped text `prefix`. `onChange` is called whenever it may stand for other bytes. */
  constructor(prefix, onChange) {
    const needsEscapes = prefix.replaceAll("\\\\", "").includes("\\");
    const oninput = () => {
      this.#offerEscapes();
      onChange();
    };
    const value = needsEscapes ? prefix : prefix.replaceAll("\\\\", "\\");
    this.input = h("input.mono", { value, required: true, oninput });
    this.escapes = h("input", { type: "checkbox", checked: needsEscapes, oninput });
    this.choice = h("label.row", this.escapes, "Use escapes, such as \\xff");
    this.elements = [h("label.field", "Key", this.input), this.choice];
    this.#offerEscapes();
  }

  /** Return the bytes of the name. Throws if it has an invalid escape. */
  read() {
    return this.escapes.checked ? unescaped(this.input.value) : new TextEncoder().encode(this.input.value);
  }

  #offerEscapes() {
    this.choice.hidden = !this.input.value.includes("\\");
  }
}
