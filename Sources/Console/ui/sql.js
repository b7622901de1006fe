// Components for SQL: `where` and `select` in forms and lists of facts, warnings, and the progress of a scan.
import { h } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { notice } from "./basics.js";
import { field } from "./form.js";

/** @typedef {{where?: string | null, select?: string | null}} Filter */

/**
 * A field for SQL that grows with its text. It is a text area, because an input would remove line breaks, which end
 * comments. Enter submits the form, and Shift+Enter adds a line.
 * @param {import("./form.js").FieldOptions} options
 */
function expressionField(options) {
  /** @param {KeyboardEvent & {currentTarget: HTMLTextAreaElement}} event */
  const onkeydown = event => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    event.currentTarget.form?.requestSubmit();
  };
  return field({ ...options, type: "textarea", attributes: { rows: 1, class: "expression", onkeydown } });
}

/**
 * Read them with `filterFrom`.
 * @param {Filter} filter
 * @param {{where?: string, select?: string}} [hints]
 */
export function filterFields({ where, select }, hints = {}) {
  return [
    expressionField({
      name: "where",
      label: "Where (SQL)",
      value: where,
      hint: hints.where,
      placeholder: "Example: total > 100",
    }),
    expressionField({
      name: "select",
      label: "Select (SQL)",
      value: select,
      hint: hints.select,
      placeholder: "Example: id, total",
    }),
  ];
}

/**
 * The text is not trimmed, so that the positions in errors refer to what is in the field.
 * @param {import("./form.js").Values} values
 */
export function filterFrom({ where, select }) {
  return { where: where.trim() ? where : undefined, select: select.trim() ? select : undefined };
}

/**
 * Entries for `facts`.
 * @param {Filter} filter
 * @returns {([string, Node] | null)[]}
 */
export function filterFacts({ where, select }) {
  return [where ? ["Where", h("pre", null, where)] : null, select ? ["Select", h("pre", null, select)] : null];
}

/** @param {string[]} warnings */
export function warningsNotice(warnings) {
  return (
    warnings.length > 0 &&
    notice(
      "warn",
      warnings.map(text => h("p", null, text)),
    )
  );
}

/**
 * @param {string | bigint} scanned The number of records.
 * @param {string | bigint} remaining
 * @param {HTMLElement} stopButton
 */
export function scanProgress(scanned, remaining, stopButton) {
  const total = BigInt(scanned) + BigInt(remaining);
  return h(
    "div",
    { class: "scan card" },
    h("p", null, total > 0n ? `Scanned ${count(scanned)} of ${plural(total, "record")}` : "Waiting for the result…"),
    stopButton,
    h("progress", { max: Number(total) || 1, value: Number(scanned), "aria-label": "Scanned records" }),
  );
}
