// Form fields for a position in a stream: a time in the reader's zone, or an offset.
import { TIME_ZONE, localTime } from "../core/format.js";
import { FieldError, field } from "../ui/form.js";

/** @typedef {import("../ui/form.js").Values} Values */

/** @param {string} label @param {number} ms */
export function timeField(label, ms) {
  const value = localTime(ms).replace(" ", "T").slice(0, 19);
  return field({
    label: `${label} (${TIME_ZONE})`,
    name: "time",
    type: "datetime-local",
    value,
    attributes: { step: "any" },
  });
}

/**
 * Returns the time as a position of the API.
 * @param {Values} values
 */
export function readTime(values) {
  const time = new Date(values.time);
  if (Number.isNaN(time.getTime())) throw new FieldError("time", "Enter a date and a time.");
  return `@${time.toISOString()}`;
}

/** @param {string} label @param {string} value */
export function offsetField(label, value) {
  return field({ label, name: "offset", value, attributes: { inputmode: "numeric" } });
}

/** @param {Values} values */
export function readOffset(values) {
  if (!/^\d+$/.test(values.offset.trim())) throw new FieldError("offset", "Enter a whole number, such as 1044.");
  return String(BigInt(values.offset));
}

/**
 * Shows the element for the chosen mode, and hides the others.
 * @param {string} mode
 * @param {Record<string, HTMLElement>} fields
 */
export function showFieldsFor(mode, fields) {
  for (const [name, element] of Object.entries(fields)) element.hidden = name !== mode;
}
