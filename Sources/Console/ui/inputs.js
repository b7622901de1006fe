// Form fields for names, streams and times, and parsers for the text of fields.
import { call } from "../core/api.js";
import { h, replace, uniqueID } from "../core/dom.js";
import { TIME_ZONE, localTime } from "../core/format.js";
import { FieldError, field } from "./form.js";

/** @typedef {import("./form.js").FieldOptions} FieldOptions */
/** @typedef {import("./form.js").Values} Values */

/**
 * The name of a new resource. Read it with `nameFrom`.
 * @param {string} placeholder
 */
export function nameField(placeholder) {
  return field({ label: "Name", name: "name", required: true, placeholder, attributes: { maxlength: 255 } });
}

/**
 * Validates a name before it becomes part of a URL, where `..` would select another route.
 * @param {Values} values
 */
export function nameFrom(values, fieldName = "name") {
  const text = values[fieldName].trim();
  if (/^[A-Za-z0-9][\w.~-]{0,254}$/.test(text)) return text;
  throw new FieldError(
    fieldName,
    "Start with a letter or digit, and use at most 255 letters, digits and the characters . _ ~ -",
  );
}

/**
 * A text field that suggests the names of existing streams.
 * @param {FieldOptions} options
 */
export function streamField(options) {
  const list = h("datalist", { id: uniqueID() });
  let timer = 0;
  /** @param {{currentTarget: HTMLInputElement}} event */
  const suggest = ({ currentTarget: input }) => {
    clearTimeout(timer);
    // The field works without suggestions, so a failure is not reported.
    timer = setTimeout(
      () =>
        call({ path: "/v1/streams", query: { prefix: input.value.trim(), page_size: 20 } }).then(
          ({ items }) =>
            replace(
              list,
              items.map((/** @type {{name: string}} */ stream) => h("option", { value: stream.name })),
            ),
          () => {},
        ),
      150,
    );
  };
  const element = field({
    ...options,
    attributes: { list: list.id, onfocus: suggest, oninput: suggest, ...options.attributes },
  });
  element.append(list);
  return element;
}

/**
 * A date and time in the reader's zone. Read it with `timeFrom`.
 * @param {FieldOptions & {value?: string | number | null}} options
 */
export function timeField({ value, hint, ...options }) {
  return field({
    ...options,
    type: "datetime-local",
    value: value && localTime(value).slice(0, 19).replace(" ", "T"),
    hint: [hint, hint && " ", `Time zone: ${TIME_ZONE}.`],
    attributes: { step: 1, max: "9999-12-31T00:00" },
  });
}

/**
 * Returns an RFC 3339 time in UTC.
 * @param {Values} values
 * @param {string} fieldName
 */
export function timeFrom(values, fieldName) {
  const time = new Date(values[fieldName]);
  if (Number.isNaN(time.getTime())) throw new FieldError(fieldName, "Enter a date and a time.");
  return time.toISOString();
}

/**
 * Returns null for an empty field.
 * @param {Values} values
 * @param {string} fieldName
 */
export function integerFrom(values, fieldName) {
  const text = values[fieldName].trim();
  if (!/^\d{0,15}$/.test(text)) throw new FieldError(fieldName, "Enter a whole number of at most 15 digits.");
  return text ? Number(text) : null;
}

/**
 * Fields that `showSections` shows only for some choices.
 * @param {string} when
 * @param {...import("../core/dom.js").Child} children
 */
export function conditional(when, ...children) {
  return h("fieldset", { class: "stack plain", "data-when": when }, children);
}

/**
 * Shows each `conditional("FIELD=VALUE", …)` in `root` while that field has that value. The others are disabled, so the
 * form neither validates nor submits them.
 * @param {HTMLElement} root
 */
export function showSections(root) {
  const apply = () => {
    for (const section of root.querySelectorAll("fieldset")) {
      const [fieldName, value] = section.dataset.when?.split("=") ?? [];
      if (fieldName)
        section.hidden = section.disabled =
          root.querySelector(/** @type {"select"} */ (`[name=${fieldName}]`))?.value !== value;
    }
  };
  root.addEventListener("change", apply);
  apply();
  return root;
}
