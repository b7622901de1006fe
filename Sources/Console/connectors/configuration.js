// Edits a connector's configuration, as a generated form or as JSON.
import { isObject } from "../core/documents.js";
import { h, replace } from "../core/dom.js";
import { parse, pretty } from "../core/json.js";
import { button } from "../ui/basics.js";
import { FieldError, field, showError } from "../ui/form.js";
import { schemaForm } from "./schema-form.js";

/** @param {import("./json-schema.js").Schema} schema @param {Record<string, any>} initial */
export function configurationEditor(schema, initial) {
  /** The secrets that were entered in the form, by the placeholder that stands for them in the JSON text. */
  const concealed = new Map();
  const node = h("div", { class: "stack" });
  let generated = schemaForm(schema, initial);
  const hasForm = generated !== null;

  /** @param {unknown} secret */
  function conceal(secret) {
    const placeholder = `(hidden secret ${concealed.size + 1})`;
    concealed.set(placeholder, secret);
    return placeholder;
  }

  /** @param {any} value @returns {any} */
  function reveal(value) {
    if (Array.isArray(value)) return value.map(reveal);
    if (isObject(value)) return Object.fromEntries(Object.entries(value).map(([name, entry]) => [name, reveal(entry)]));
    return concealed.has(value) ? concealed.get(value) : value;
  }

  /** @param {Record<string, any>} value */
  function showJSON(value) {
    generated = null;
    replace(
      node,
      field({
        name: "config",
        label: "Configuration as JSON",
        type: "textarea",
        value: pretty(value),
        attributes: { rows: 16 },
        hint: "The value **** keeps a stored secret.",
      }),
    );
  }

  /** @returns {Record<string, any>} @throws {FieldError} */
  function read() {
    if (generated) return generated.read({ validate: true });
    let value;
    try {
      value = parse(node.querySelector("textarea")?.value ?? "");
    } catch (error) {
      throw new FieldError("config", `This is not valid JSON: ${/** @type {Error} */ (error).message}`);
    }
    if (!isObject(value)) throw new FieldError("config", "The configuration must be a JSON object.");
    return reveal(value);
  }

  const toggle = button(
    "Edit as JSON",
    () => {
      const form = /** @type {HTMLFormElement} */ (node.closest("form"));
      showError(form, null);
      try {
        if (generated) showJSON(generated.read({ validate: false, conceal }));
        else replace(node, (generated = schemaForm(schema, read()))?.node);
        replace(toggle, generated ? "Edit as JSON" : "Edit as a form");
      } catch (error) {
        showError(form, error);
      }
    },
    { small: true },
  );

  if (generated) replace(node, generated.node);
  else showJSON(initial);
  return { node, read, toggle: hasForm && toggle };
}
