// Splits the value of a record into its top-level fields, without changing their text.
import { tokenizer } from "../core/json.js";

/** @typedef {import("./record-view.js").StoredRecord} StoredRecord */

/** @type {WeakMap<StoredRecord, Map<string, string> | null>} */
const cache = new WeakMap();

/** @param {string} text Valid JSON, or "". */
function split(text) {
  const { next, position } = tokenizer(text);
  if (next() !== "{") return null;
  /** @type {Map<string, string>} */
  const fields = new Map();
  for (let token = next(); token !== "}"; token = next()) {
    if (token === ",") continue;
    const name = JSON.parse(token);
    if (fields.has(name)) return null;
    next();
    const start = position.end;
    let depth = 0;
    do {
      token = next();
      if (token === "{" || token === "[") depth += 1;
      if (token === "}" || token === "]") depth -= 1;
    } while (depth > 0);
    fields.set(name, text.slice(start, position.end).trimStart());
  }
  return fields.size > 0 ? fields : null;
}

/**
 * Returns the JSON text of each field, or null unless the value is an object with fields whose names are distinct.
 * @param {StoredRecord} record
 */
export function fieldsOf(record) {
  if (!cache.has(record)) cache.set(record, split(record.value?.text ?? ""));
  return cache.get(record) ?? null;
}

/** @param {string} json */
export function typeOf(json) {
  return { '"': "text", "{": "object", "[": "array", t: "boolean", f: "boolean", n: "null" }[json[0]] ?? "number";
}
