// Shows the result of a statement as a chart and a table, and downloads it as CSV.
import { withParameters } from "../core/api.js";
import { h, update } from "../core/dom.js";
import { bytes, count, duration, plural } from "../core/format.js";
import { button, emptyState, facts, notice, section } from "../ui/basics.js";
import { downloadButtons } from "../ui/csv-download.js";
import { cut, jsonView, textView } from "../ui/json-view.js";
import { warningsNotice } from "../ui/sql.js";
import { table } from "../ui/table.js";
import { resultChart } from "./chart.js";
import { isNull, isNumeric } from "./statement.js";

/** @typedef {import("./statement.js").Statement} Statement */
/** @typedef {import("./statement.js").Row} Row */

const PAGE_ROWS = 100;
/** A longer value is shortened in the table, and shown in full when its row is expanded. */
const CELL_LENGTH_MAX = 80;

/** @param {Statement} statement */
const csvExport = ({ request }) => ({
  request: withParameters(request, { format: "csv" }),
  fileName: "result.csv",
  command: "millrace sql --csv",
});

/** @param {Row[number]} cell */
function isLong(cell) {
  return String(cell).length > CELL_LENGTH_MAX || String(cell).includes("\n");
}

/** @param {Row[number]} cell */
function cellPreview(cell) {
  if (isNull(cell)) return h("i", { class: "muted" }, "NULL");
  const text = String(cell);
  return h(
    "bdi",
    { class: typeof cell === "string" || !/^[[{]/.test(text) ? null : "mono" },
    cut(text, CELL_LENGTH_MAX).replace(/\r?\n/g, "↵"),
    text.length > CELL_LENGTH_MAX && "…",
  );
}

/** @param {Statement} statement */
export function resultTable({ columns, rows }) {
  const node = h("div", { class: "stack sql-table" });
  const numeric = columns.map((_, index) => isNumeric(rows, index));
  const hasLongValues = rows.some(row => row.some(isLong));
  /** @type {Set<number>} */
  const expanded = new Set();
  let first = 0;

  /** @param {number} index */
  const details = index =>
    facts(
      rows[index].map((cell, column) => {
        const name = columns[column];
        return [
          name,
          !isLong(cell) ? cellPreview(cell) : typeof cell === "string" ? textView(cell, name) : jsonView(cell, name),
        ];
      }),
    );

  /** @param {string} title @param {number} start */
  const pageButton = (title, start) =>
    button(
      title,
      () => {
        first = start;
        draw();
        node.scrollIntoView();
      },
      { small: true, disabled: start < 0 || start >= rows.length },
    );

  function draw() {
    const end = Math.min(rows.length, first + PAGE_ROWS);
    update(
      node,
      table({
        label: "Result",
        rows: Array.from({ length: end - first }, (_, index) => first + index),
        key: String,
        columns: columns.map((title, column) => ({
          title: title.length > CELL_LENGTH_MAX ? `${cut(title, CELL_LENGTH_MAX)}…` : title,
          numeric: numeric[column],
          cell: (/** @type {number} */ index) => cellPreview(rows[index][column]),
        })),
        expand: hasLongValues
          ? {
              isOpen: index => expanded.has(index),
              label: index => `Row ${index + 1}`,
              render: details,
              toggle(index) {
                if (!expanded.delete(index)) expanded.add(index);
                draw();
              },
            }
          : undefined,
      }),
      rows.length > PAGE_ROWS &&
        h(
          "div",
          { class: "pager" },
          h("span", { class: "muted" }, `Rows ${count(first + 1)} to ${count(end)}`),
          h(
            "nav",
            { class: "actions", "aria-label": "Pages" },
            pageButton("Previous", first - PAGE_ROWS),
            pageButton("Next", end),
          ),
        ),
    );
  }
  draw();
  return node;
}

/** @param {Statement} statement */
export function summaryOf({ state, rows, elapsed, scanned }) {
  if (state === "truncated") return `First ${plural(rows.length, "row")}`;
  return `${plural(rows.length, "row")} in ${duration(elapsed)}. Scanned ${plural(scanned.records, "record")} (${bytes(scanned.bytes)}).`;
}

/**
 * @param {Statement} statement Must be complete or truncated.
 * @param {AbortSignal} signal
 */
export function resultView(statement, signal) {
  const { state, rows, warnings } = statement;
  return section(
    { title: "Result", actions: rows.length > 0 && downloadButtons(csvExport(statement), signal) },
    warningsNotice(warnings),
    state === "truncated" &&
      notice(
        "info",
        `The result has more than ${plural(rows.length, "row")}, so the console stopped the statement there. Download CSV gets every row. `,
        "Warnings, for example about a misspelled field, appear only when a statement finishes. Add a LIMIT to see them.",
      ),
    state === "complete" && resultChart(statement),
    rows.length > 0
      ? resultTable(statement)
      : emptyState("No rows", "The statement succeeded, and its result is empty."),
  );
}
