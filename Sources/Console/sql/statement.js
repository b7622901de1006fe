// Runs one SQL statement, and holds its progress and the first rows of its result.
import { ApiError, open } from "../core/api.js";
import { childController } from "../core/connection.js";
import { RawJSON, tokenizer } from "../core/json.js";
import { events } from "../core/live.js";

/** @typedef {(string | RawJSON)[]} Row A string is text. Every other value stays JSON, so numbers are exact. */

const ROWS_MAX = 1000;
/** A wide result gets fewer rows, and so does one with long values. */
const CELLS_MAX = 20_000;
const CHARACTERS_MAX = 8_000_000;

/** @param {string} sql @param {"events" | "csv"} [format] @returns {import("../core/api.js").Request} */
export function statementRequest(sql, format) {
  return {
    method: "POST",
    path: "/v1/sql",
    query: { format },
    body: new RawJSON(sql),
    headers: { "Content-Type": "text/plain" },
  };
}

/**
 * Yields the rows of a JSON array of arrays.
 * @param {string} text
 * @returns {Generator<Row>}
 */
function* rowsIn(text) {
  const { next, position } = tokenizer(text);
  /** @type {Row} */
  let row = [];
  let start = 0;
  for (let depth = 0, token = next(); token; token = next()) {
    if (token === "," || token === ":") continue;
    if (depth === 2) start = position.start;
    if (token === "[" || token === "{") {
      depth += 1;
      continue;
    }
    if (token === "]" || token === "}") depth -= 1;
    if (depth === 2) row.push(token[0] === '"' ? JSON.parse(token) : new RawJSON(text.slice(start, position.end)));
    if (depth === 1) {
      yield row;
      row = [];
    }
  }
}

export class Statement {
  /**
   * `truncated` means that the result has more rows than `rows`, and that the statement was stopped there.
   * @type {"running" | "complete" | "truncated" | "cancelled" | "failed"}
   */
  state = "running";
  /** @type {string[]} */
  columns = [];
  /** @type {Row[]} */
  rows = [];
  scanned = { records: "0", bytes: "0" };
  remainingRecords = "0";
  elapsed = "";
  /** @type {string[]} */
  warnings = [];
  /** @type {unknown} */
  failure = null;
  #characters = 0;
  #controller;

  /** @param {string} sql @param {AbortSignal} signal @param {import("../core/api.js").Request} [request] */
  constructor(sql, signal, request = statementRequest(sql, "events")) {
    this.sql = sql;
    this.request = request;
    this.#controller = childController(signal);
  }

  /** The server stops the statement when its connection closes. */
  cancel() {
    this.#controller.abort();
  }

  /**
   * Resolves when the statement has ended in any way.
   * @param {() => void} onProgress
   */
  async run(onProgress) {
    const { signal } = this.#controller;
    try {
      const { body } = await open(this.request, signal);
      for await (const { name, data } of body ? events(body) : []) {
        if (data) this.#handle(name, data);
        if (this.state !== "running") return;
        if (name === "progress") onProgress();
      }
      throw new Error("The connection was lost before the statement had finished. Run it again.");
    } catch (error) {
      this.state = signal.aborted ? "cancelled" : "failed";
      if (!signal.aborted) this.failure = error;
    } finally {
      this.cancel();
    }
  }

  /** @param {string} name @param {string} text */
  #handle(name, text) {
    if (name === "rows") return this.#addRows(text);
    const data = JSON.parse(text);
    if (name === "problem") throw new ApiError(data);
    if (name === "columns") this.columns = data;
    if (name === "progress") [this.scanned, this.remainingRecords] = [data.scanned, data.remaining_records];
    if (name === "end")
      [this.state, this.scanned, this.elapsed, this.warnings] = ["complete", data.scanned, data.elapsed, data.warnings];
  }

  /** @param {string} text */
  #addRows(text) {
    for (const row of rowsIn(text)) {
      const { length } = this.rows;
      if (length >= ROWS_MAX || length * row.length >= CELLS_MAX || this.#characters > CHARACTERS_MAX) {
        this.state = "truncated";
        return;
      }
      this.rows.push(row);
      this.#characters += row.reduce((sum, cell) => sum + String(cell).length, 0);
    }
  }
}

/**
 * Returns the number in a cell, possibly rounded, or null if it holds anything else.
 * @param {Row[number]} cell
 */
export function numberIn(cell) {
  return cell instanceof RawJSON && /^-?\d/.test(cell.text) ? Number(cell.text) : null;
}

/** @param {Row[number]} cell */
export function isNull(cell) {
  return cell instanceof RawJSON && cell.text === "null";
}

/**
 * Whether a column has a number, and otherwise only nulls.
 * @param {Row[]} rows
 * @param {number} column
 */
export function isNumeric(rows, column) {
  const cells = rows.map(row => row[column]).filter(cell => !isNull(cell));
  return cells.length > 0 && cells.every(cell => numberIn(cell) !== null);
}
