// Generates a form from a JSON Schema. Values that the form does not show pass through it unchanged.
import { equal, isObject, member } from "../core/documents.js";
import { h, replace } from "../core/dom.js";
import { RawJSON, stringify } from "../core/json.js";
import { button } from "../ui/basics.js";
import { FieldError } from "../ui/form.js";
import {
  DEPTH_MAX,
  MASK,
  constantOf,
  fieldsOf,
  initialValue,
  kindOf,
  plainText,
  resolve,
  variantIndex,
  variantsOf,
} from "./json-schema.js";
import {
  booleanControl,
  enumControl,
  jsonControl,
  labelOf,
  numberControl,
  secretControl,
  slotField,
  stringControl,
} from "./schema-inputs.js";

/** @typedef {import("./schema-inputs.js").Slot} Slot */
/** @typedef {import("./schema-inputs.js").Control} Control */

/** For each kind of schema, its control and the values that the control can show. */
const CONTROLS = /** @type {Record<string, [(slot: Slot) => Control, (value: unknown) => boolean]>} */ ({
  enum: [enumControl, () => true],
  boolean: [booleanControl, value => typeof value === "boolean"],
  number: [numberControl, value => typeof value === "number" || value instanceof RawJSON],
  string: [stringControl, value => typeof value === "string"],
  object: [objectControl, isObject],
  variants: [variantsControl, isObject],
  choices: [choicesControl, Array.isArray],
  list: [listControl, Array.isArray],
});

/** @param {Slot} slot @returns {Control} */
function controlFor(slot) {
  const { schema, root, value, required } = slot;
  const kind = kindOf(schema, root);
  // The operator can mark further fields as secret, which only the mask reveals.
  if (kind === "secret" || value === MASK) return secretControl(slot);
  if (kind === "const" || schema.airbyte_hidden || (required && constantOf(schema) !== undefined)) {
    return { node: null, read: () => (value === undefined && required ? constantOf(schema) : value) };
  }
  const [control, accepts] = CONTROLS[kind] ?? [jsonControl, () => true];
  return slot.depth <= DEPTH_MAX && (value === undefined || value === null || accepts(value))
    ? control(slot)
    : jsonControl(slot);
}

/**
 * "ssl_mode" becomes "Ssl mode".
 * @param {string} name
 */
function titleFor(name) {
  const words = name.replace(/_+/g, " ").trim();
  return words ? words[0].toUpperCase() + words.slice(1) : JSON.stringify(name);
}

/**
 * The fields of an object, without a frame.
 * @param {Slot} slot
 * @returns {Control}
 */
function membersControl({ schema, root, value, pointer, depth }) {
  const controls = new Map(
    fieldsOf(schema, root).map(one => [
      one.name,
      controlFor({
        schema: one.schema,
        root,
        required: one.required,
        depth: depth + 1,
        value: member(value, one.name),
        title: plainText(one.schema.title) || titleFor(one.name),
        pointer: `${pointer}/${one.name.replaceAll("~", "~0").replaceAll("/", "~1")}`,
      }),
    ]),
  );
  const others = Object.entries(isObject(value) ? value : {}).filter(([name]) => !controls.has(name));
  return {
    node: [
      [...controls.values()].map(({ node }) => node),
      others.length > 0 &&
        h(
          "p",
          { class: "hint" },
          `Also set: ${others.map(([name]) => name).join(", ")}. Edit as JSON to change these fields.`,
        ),
    ],
    read: reading =>
      Object.fromEntries(
        [...[...controls].map(([name, control]) => [name, control.read(reading)]), ...others].filter(
          ([, entry]) => entry !== undefined,
        ),
      ),
  };
}

/** @param {Slot} slot @param {...import("../core/dom.js").Child} children */
function group(slot, ...children) {
  return h(
    "fieldset",
    { class: "group" },
    h("legend", null, labelOf(slot)),
    h("p", { class: "hint" }, plainText(slot.schema.description)),
    children,
  );
}

/**
 * An optional object has a checkbox, and its fields are created when that is first checked.
 * @param {Slot} slot
 * @returns {Control}
 */
function objectControl(slot) {
  const create = () =>
    membersControl({ ...slot, value: slot.value ?? initialValue(slot.schema, slot.root, true, slot.depth) });
  if (slot.required) {
    const members = create();
    return { node: group(slot, members.node), read: members.read };
  }
  /** @type {Control | undefined} */
  let members;
  const content = h("div", { class: "nested" });
  const show = () => replace(content, input.checked && (members ??= create()).node);
  const { node, input } = slotField(slot, {
    type: "checkbox",
    value: isObject(slot.value),
    attributes: { onchange: show },
  });
  show();
  return {
    node: h("div", null, node, content),
    read: reading => (input.checked ? members?.read(reading) : slot.value === null ? null : undefined),
  };
}

/**
 * Each alternative keeps what was entered for it, but only the chosen one is read.
 * @param {Slot} slot
 * @returns {Control}
 */
function variantsControl(slot) {
  const variants = variantsOf(slot.schema);
  const original = variantIndex(variants, slot.value, slot.root);
  if (isObject(slot.value) && original < 0) return jsonControl(slot);
  /** @type {Control[]} */
  const controls = [];
  const content = h("div", { class: "nested" });
  const chosen = () => (input.value === "" ? undefined : controls[Number(input.value)]);

  function show() {
    if (input.value === "") return replace(content);
    const index = Number(input.value);
    const schema = variants[index];
    controls[index] ??= membersControl({
      ...slot,
      schema,
      value: index === original ? slot.value : initialValue(schema, slot.root, true, slot.depth),
    });
    const description = plainText(schema.description);
    return replace(content, description && h("p", { class: "hint" }, description), controls[index].node);
  }

  const titles = variants.map((one, index) => [String(index), plainText(one.title) || `Option ${index + 1}`]);
  const { node, input, error } = slotField(slot, {
    value: original < 0 ? "" : original,
    attributes: { onchange: show },
    options: /** @type {[string, string][]} */ (
      slot.required && original >= 0 ? titles : [["", slot.required ? "Choose…" : "Not set"], ...titles]
    ),
  });
  show();
  return {
    node: h("div", null, node, content),
    read(reading) {
      if (!chosen() && slot.required && reading.validate) throw error(`${slot.title} is required.`);
      return chosen()?.read(reading) ?? (slot.value === null ? null : undefined);
    },
  };
}

/**
 * An array that the user left empty stays absent if it was absent.
 * @param {Slot} slot
 * @param {unknown[]} items
 */
function arrayValue({ value, required }, items) {
  return items.length > 0 || required || Array.isArray(value) ? items : value;
}

/** @param {Slot} slot @returns {Control} */
function choicesControl(slot) {
  /** @type {unknown[]} */
  const stored = slot.value ?? [];
  /** @type {unknown[]} */
  const listed = resolve(slot.schema.items, slot.root).enum;
  const isIn = (/** @type {unknown[]} */ list, /** @type {unknown} */ item) => list.some(one => equal(one, item));
  const choices = [...listed, ...stored.filter(item => !isIn(listed, item))].map(item => ({
    item,
    box: h("input", { type: "checkbox", checked: isIn(stored, item) }),
  }));
  return {
    node: group(
      slot,
      h(
        "div",
        { class: "checkboxes" },
        choices.map(({ item, box }) =>
          h("label", { class: "row" }, box, typeof item === "string" ? item : stringify(item)),
        ),
      ),
    ),
    read() {
      const checked = choices.filter(({ box }) => box.checked).map(({ item }) => item);
      return arrayValue(slot, [
        ...stored.filter(item => isIn(checked, item)),
        ...checked.filter(item => !isIn(stored, item)),
      ]);
    },
  };
}

/** @param {Slot} slot @returns {Control} */
function listControl(slot) {
  const schema = resolve(slot.schema.items, slot.root);
  /** @type {unknown[]} */
  const stored = slot.value ?? [];
  /** @type {{control: Control, storedIndex: number}[]} */
  let items = [];
  let added = 0;
  const content = h("div", { class: "items" });

  /** @param {unknown} value @param {number} storedIndex */
  function add(value, storedIndex) {
    added += 1;
    const title = `${slot.title} ${added}`;
    const item = {
      storedIndex,
      control: controlFor({
        ...slot,
        schema,
        value,
        title,
        required: true,
        depth: slot.depth + 1,
        pointer: `${slot.pointer}/${added - 1}`,
      }),
    };
    const row = h(
      "div",
      { class: "item" },
      item.control.node,
      button(
        null,
        () => {
          items = items.filter(one => one !== item);
          row.remove();
          addButton.focus();
        },
        { icon: "close", kind: "quiet", label: `Remove ${title}` },
      ),
    );
    items.push(item);
    content.append(row);
    return row;
  }

  const addButton = button(
    "Add",
    () =>
      add(initialValue(schema, slot.root, true, slot.depth), -1)
        .querySelector(/** @type {"input"} */ ("[name]"))
        ?.focus(),
    { icon: "plus", small: true, label: `Add to ${slot.title}` },
  );
  stored.forEach(add);
  return {
    node: group(slot, content, h("div", null, addButton)),
    read: reading =>
      arrayValue(
        slot,
        items.flatMap(({ control, storedIndex }, index) => {
          const value = control.read(reading);
          // The server finds the secret for a mask by the item's position, or else by its unchanged, unique content.
          const isRecognizable =
            index === storedIndex ||
            (equal(value, stored[storedIndex]) && stored.filter(one => equal(one, value)).length === 1);
          if (!isRecognizable && stringify(value).includes(`"${MASK}"`)) {
            throw new FieldError(
              "",
              `Enter the secrets of item ${index + 1} of ${slot.title} again. The server cannot match them after an earlier item is removed.`,
            );
          }
          return value === undefined ? [] : [value];
        }),
      ),
  };
}

/**
 * Returns the form for a configuration, or null if the schema describes no fields.
 * @param {import("./json-schema.js").Schema} root
 * @param {Record<string, any>} value
 * @returns {Control | null}
 */
export function schemaForm(root, value) {
  const slot = {
    schema: resolve(root, root),
    root,
    value,
    title: "Configuration",
    pointer: "/config",
    required: true,
    depth: 0,
  };
  const kind = kindOf(slot.schema, root);
  return kind === "object" ? membersControl(slot) : kind === "variants" ? variantsControl(slot) : null;
}
