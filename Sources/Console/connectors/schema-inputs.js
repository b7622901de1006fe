// The controls for single values of a JSON Schema. A control that the user has not changed returns its original value.
import { equal } from "../core/documents.js";
import { h, uniqueID } from "../core/dom.js";
import { parse, pretty, stringify } from "../core/json.js";
import { FieldError, field } from "../ui/form.js";
import { MASK, plainText } from "./json-schema.js";

/**
 * @typedef {object} Slot A place in the configuration.
 * @property {import("./json-schema.js").Schema} schema The resolved schema.
 * @property {import("./json-schema.js").Schema} root
 * @property {string} title
 * @property {string} pointer
 * @property {boolean} required
 * @property {number} depth
 * @property {any} value Undefined if the value is absent.
 */
/**
 * @typedef {object} Reading
 * @property {boolean} validate Whether to reject missing values and those outside the schema's limits.
 * @property {(secret: unknown) => unknown} [conceal] Replaces each secret that the user has entered.
 */
/**
 * @typedef {{node: import("../core/dom.js").Child, read: (reading: Reading) => any}} Control `read` throws a
 *   `FieldError`.
 */

/** @param {Slot} slot */
export function labelOf({ title, required }) {
  return [title, required && h("span", { class: "required", "aria-hidden": true }, "required")];
}

/** @param {unknown} value */
const textOf = value => (typeof value === "string" ? value : stringify(value));

/** @param {Slot} slot @param {Partial<import("../ui/form.js").FieldOptions>} options */
export function slotField(slot, options) {
  const name = uniqueID();
  const node = field({
    name,
    label: labelOf(slot),
    pointer: slot.pointer,
    hint: plainText(slot.schema.description),
    ...options,
    attributes: { "aria-required": slot.required && options.type !== "checkbox" ? true : null, ...options.attributes },
  });
  const input = /** @type {HTMLInputElement} */ (node.querySelector("[name]"));
  return { node, input, error: (/** @type {string} */ message) => new FieldError(name, message) };
}

/**
 * @param {Slot} slot
 * @param {Partial<import("../ui/form.js").FieldOptions>} options
 * @param {(text: string, reading: Reading) => unknown} convert Throws an `Error` with a message for the user.
 * @returns {Control & {input: HTMLInputElement, node: HTMLElement}}
 */
function textControl(slot, options, convert) {
  const { default: preset, examples } = slot.schema;
  const example = Array.isArray(examples) ? examples[0] : examples;
  const placeholder =
    preset !== undefined && preset !== null && preset !== ""
      ? `Default: ${textOf(preset)}`
      : example === undefined
        ? ""
        : `Example: ${textOf(example)}`;
  const { node, input, error } = slotField(slot, { placeholder, ...options });
  const initial = input.value;
  return {
    node,
    input,
    read(reading) {
      try {
        const value =
          input.value === initial ? slot.value : input.value === "" ? undefined : convert(input.value, reading);
        if (value === undefined && slot.required && reading.validate) throw new Error(`${slot.title} is required.`);
        return value;
      } catch (cause) {
        throw error(
          cause instanceof SyntaxError
            ? `This is not valid JSON: ${cause.message}`
            : /** @type {Error} */ (cause).message,
        );
      }
    },
  };
}

/**
 * A pattern that JavaScript cannot compile is left to the connector.
 * @param {unknown} pattern
 * @param {string} text
 */
function matches(pattern, text) {
  try {
    return typeof pattern !== "string" || new RegExp(pattern).test(text);
  } catch {
    return true;
  }
}

/** @param {Slot} slot */
export function stringControl(slot) {
  const { multiline, pattern, pattern_descriptor: descriptor } = slot.schema;
  return textControl(
    slot,
    { value: slot.value, type: multiline || slot.value?.includes("\n") ? "textarea" : "text" },
    (text, { validate }) => {
      if (validate && !matches(pattern, text))
        throw new Error(`The value must have the form ${descriptor ?? pattern}.`);
      return text;
    },
  );
}

/**
 * Numbers of any size stay exact.
 * @param {Slot} slot
 */
export function numberControl(slot) {
  const { type, minimum, maximum } = slot.schema;
  return textControl(slot, { value: String(slot.value ?? "") }, (entered, { validate }) => {
    const text = entered.trim();
    if (type === "integer" && !/^-?(0|[1-9]\d*)$/.test(text)) throw new Error("Enter a whole number.");
    if (!/^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i.test(text)) throw new Error("Enter a number, such as 1.5.");
    if (validate && Number(text) < Number(minimum ?? NaN)) throw new Error(`The minimum is ${minimum}.`);
    if (validate && Number(text) > Number(maximum ?? NaN)) throw new Error(`The maximum is ${maximum}.`);
    return parse(text);
  });
}

/**
 * The fallback for values that have no better control.
 * @param {Slot} slot
 */
export function jsonControl(slot) {
  const hint = [plainText(slot.schema.description), "Enter JSON."].filter(Boolean).join(" ");
  return textControl(
    slot,
    { type: "textarea", value: slot.value === undefined ? "" : pretty(slot.value), hint },
    parse,
  );
}

/**
 * A stored value that the schema does not list is offered too, so that it is not lost.
 * @param {Slot} slot
 */
export function enumControl(slot) {
  /** @type {unknown[]} */
  const choices = [...slot.schema.enum];
  if (slot.value !== undefined && !choices.some(one => equal(one, slot.value))) choices.push(slot.value);
  const preset = slot.schema.default === undefined || slot.required ? "" : ` (default: ${textOf(slot.schema.default)})`;
  const index = slot.value === undefined ? -1 : choices.findIndex(one => equal(one, slot.value));
  const options = [
    ["", slot.required ? "Choose…" : `Not set${preset}`],
    ...choices.map((one, position) => [String(position), textOf(one)]),
  ];
  return textControl(
    slot,
    { value: index < 0 ? "" : index, placeholder: undefined, options: /** @type {[string, string][]} */ (options) },
    text => choices[Number(text)],
  );
}

/** @param {Slot} slot @returns {Control} */
export function booleanControl(slot) {
  const initial = Boolean(slot.value ?? slot.schema.default);
  const { node, input } = slotField({ ...slot, required: false }, { type: "checkbox", value: initial });
  return { node, read: () => (input.checked === initial && !slot.required ? slot.value : input.checked) };
}

/**
 * A stored secret is never in the page. Its field is empty, and stands for the mask until the user types.
 * @param {Slot} slot
 * @returns {Control}
 */
export function secretControl(slot) {
  const isStored = slot.value === MASK;
  const isText = [slot.schema.type ?? "string"].flat().includes("string");
  /** A password field drops line breaks, which a pasted private key needs. */
  let pasted = "";
  const control = textControl(
    slot,
    {
      type: slot.schema.multiline ? "textarea" : "password",
      placeholder: isStored ? "Stored. Leave empty to keep it." : "",
      attributes: {
        class: "secret",
        autocomplete: "new-password",
        onpaste(/** @type {ClipboardEvent} */ event) {
          const text = event.clipboardData?.getData("text") ?? "";
          if (slot.schema.multiline || !/[\r\n]/.test(text.trim())) return;
          event.preventDefault();
          control.input.value = pasted = text;
        },
      },
    },
    text => {
      const exact = text === pasted.replace(/[\r\n]/g, "") ? pasted : text;
      return isText ? exact : parse(exact);
    },
  );
  if (!isStored && slot.value !== undefined && slot.value !== null)
    control.input.placeholder = "Entered. Type to replace it.";
  /** @type {HTMLInputElement} */
  const removal = h("input", { type: "checkbox", onchange: () => (control.input.disabled = removal.checked) });
  if (slot.value !== undefined && slot.value !== null && !slot.required) {
    control.node.append(
      h(
        "label",
        { class: "row hint" },
        removal,
        "Remove this secret",
        h("span", { class: "visually-hidden" }, `: ${slot.title}`),
      ),
    );
  }
  return {
    node: control.node,
    read(reading) {
      const value = removal.checked ? undefined : control.read(reading);
      return value === undefined || value === null || value === MASK || !reading.conceal
        ? value
        : reading.conceal(value);
    },
  };
}
