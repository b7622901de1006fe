// Chooses a chart for a result whose first column has labels or times, and whose other columns have numbers.
import { h, svg } from "../core/dom.js";
import { TIME_ZONE, compact, count, localTime } from "../core/format.js";
import { chart } from "../ui/chart.js";
import { cut } from "../ui/json-view.js";
import { isNull, isNumeric, numberIn } from "./statement.js";

/** @typedef {import("./statement.js").Row} Row */

const BARS_MAX = 30;
const COLUMNS_MAX = 4;
/** Integers from the year 2001 to 2286 are taken as milliseconds since 1970, like `_time`. */
const TIME_MS = /^[1-9]\d{12}$/;
const DATE = /^\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)?)?$/;

/**
 * Returns the place of a cell on the horizontal axis, or NaN unless it is a number or a date.
 * @param {Row[number]} cell
 */
function placeOf(cell) {
  if (typeof cell !== "string") return numberIn(cell) ?? NaN;
  // SQLite writes times in UTC without saying so.
  return DATE.test(cell) ? Date.parse(cell.replace(" ", "T").replace(/T[\d:.]+$/, "$&Z")) : NaN;
}

/**
 * Groups the digits of a number and rounds its fraction. The table has the exact value.
 * @param {string} json
 */
function rounded(json) {
  if (/^-?\d+$/.test(json)) return count(json);
  const value = Number(json);
  return Math.abs(value) < 1 ? String(Number(value.toPrecision(3))) : count(Number(value.toFixed(2)));
}

/** @param {string} title @param {Row[]} rows @param {number} column */
function barChart(title, rows, column) {
  const values = rows.map(row => numberIn(row[column]) ?? 0);
  const [low, high] = [Math.min(0, ...values), Math.max(0, ...values)];
  const percent = (/** @type {number} */ amount) => `${(100 * amount) / (high - low || 1)}%`;
  const text = (/** @type {Row[number]} */ cell) => (isNull(cell) ? "NULL" : cut(String(cell), 100));
  return h(
    "figure",
    { class: "card bar-chart" },
    h("figcaption", null, h("h3", null, title)),
    // The table below has the same data for screen readers.
    h(
      "div",
      { class: "bars", "aria-hidden": true },
      rows.map((row, index) => [
        h("span", { class: "truncate muted" }, text(row[0])),
        svg(
          "svg",
          null,
          svg("rect", {
            x: percent(Math.min(0, values[index]) - low),
            width: percent(Math.abs(values[index])),
            height: "100%",
            rx: 2,
          }),
        ),
        h("span", null, isNull(row[column]) ? "NULL" : rounded(String(row[column]))),
      ]),
    ),
  );
}

/**
 * Returns one chart for each column of numbers, because their scales may differ, or null if the result suits none.
 * @param {{columns: string[], rows: Row[]}} result
 */
export function resultChart({ columns, rows }) {
  const measures = columns.map((_, index) => index).slice(1);
  const isDrawable = (/** @type {number} */ column) =>
    isNumeric(rows, column) && rows.every(row => Math.abs(numberIn(row[column]) ?? 0) < 1e21);
  if (rows.length < 2 || columns.length < 2 || columns.length > COLUMNS_MAX || !measures.every(isDrawable)) return null;
  if (new Set(rows.map(row => String(row[0]))).size < rows.length) return null;

  const titleOf = (/** @type {number} */ column) => `${cut(columns[column], 60)} by ${cut(columns[0], 60)}`;
  const isMilliseconds = rows.every(([first]) => typeof first !== "string" && TIME_MS.test(first.text));
  const isTime = isMilliseconds || typeof rows[0][0] === "string";
  const isLine =
    rows.every(([first]) => Number.isFinite(placeOf(first)) && typeof first === typeof rows[0][0]) &&
    (isTime || rows.length > BARS_MAX);
  if (!isLine && rows.length > BARS_MAX) return null;

  const sorted = isLine ? [...rows].sort((a, b) => placeOf(a[0]) - placeOf(b[0])) : rows;
  const times = sorted.map(row => placeOf(row[0]));
  if (isLine && times[0] === times[times.length - 1]) return null;
  /** @param {number} column */
  const lineChart = column =>
    chart({
      title: titleOf(column),
      times,
      note: isMilliseconds ? `Time zone: ${TIME_ZONE}` : undefined,
      smallest: 0,
      series: [{ title: cut(columns[column], 60), values: sorted.map(row => numberIn(row[column])) }],
      format: value =>
        Math.abs(value) < 1000
          ? String(Number(value.toPrecision(4)))
          : (value < 0 ? "-" : "") + compact(Math.abs(value)),
      label: index => (isMilliseconds ? localTime(times[index]).replace(/\.000$/, "") : String(sorted[index][0])),
    });
  return h(
    "div",
    { class: "charts" },
    measures.map(column => (isLine ? lineChart(column) : barChart(titleOf(column), rows, column))),
  );
}
