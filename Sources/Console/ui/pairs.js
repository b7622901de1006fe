// A form control that edits names with values, such as labels or headers.
import { h } from "../core/dom.js";
import { button } from "./basics.js";
import { FieldError } from "./form.js";

/**
 * `read` returns the pairs, or throws a `FieldError` if a name is missing or repeated.
 * @param {{title: string, noun: string, pointer: string, initial?: Record<string, string>}} options
 */
export function pairsField({ title, noun, pointer, initial = {} }) {
  const rows = h("div", { class: "pairs" });
  /**
   * An input drops line breaks, so an untouched one stands for its original text.
   * @type {Map<Element, string>}
   */
  const untouched = new Map();

  /** @param {string} part @param {string} value */
  function input(part, value) {
    /** @type {HTMLInputElement} */
    const element = h("input", {
      name: noun,
      value,
      "aria-label": `${part} of the ${noun}`,
      placeholder: part,
      "data-pointer": pointer,
      autocomplete: "off",
      autocapitalize: "off",
      spellcheck: "false",
      oninput: () => untouched.delete(element),
    });
    untouched.set(element, value);
    return element;
  }

  function addRow(name = "", value = "") {
    const remove = () => {
      row.remove();
      add.focus();
    };
    const row = h(
      "div",
      null,
      input("Name", name),
      input("Value", value),
      button(null, remove, { icon: "close", kind: "quiet", label: `Remove ${noun}` }),
    );
    rows.append(row);
    return row;
  }

  function read() {
    /** @type {Map<string, string>} */
    const pairs = new Map();
    for (const row of rows.children) {
      const [name, value] = Array.from(
        row.querySelectorAll("input"),
        element => untouched.get(element) ?? element.value,
      );
      if (!name && !value) continue;
      if (!name) throw new FieldError(noun, `Each ${noun} needs a name.`);
      if (pairs.has(name)) throw new FieldError(noun, `The ${noun} “${name}” appears twice. Remove one.`);
      pairs.set(name, value);
    }
    return Object.fromEntries(pairs);
  }

  /** @type {HTMLElement} */
  const add = button(`Add ${noun}`, () => addRow().querySelector("input")?.focus(), { icon: "plus", small: true });
  for (const [name, value] of Object.entries(initial)) addRow(name, value);
  const node = h(
    "fieldset",
    { class: "field" },
    h("legend", null, title),
    rows,
    h("p", { class: "field-error", role: "alert" }),
    h("div", null, add),
  );
  return { node, read };
}
