// The columns of a table that show the values of records: one for each field, or one for the whole value.
import { h } from "../core/dom.js";
import { plural } from "../core/format.js";
import { cut, jsonLine } from "../ui/json-view.js";
import { fieldsOf, typeOf } from "./fields.js";
import { valuePreview } from "./record-view.js";

/** @typedef {import("./record-view.js").StoredRecord} StoredRecord */
/** @typedef {import("../ui/table.js").Column<StoredRecord>} Column */

const COLUMNS_MAX = 12;
const TEXT_LENGTH_MAX = 60;

/** @type {Column} */
export const WHOLE_VALUE = { title: "Value", grow: true, cell: valuePreview };

/**
 * Returns a column for each of the first fields, and a last one for whatever those do not show.
 * @param {StoredRecord[]} records
 * @param {Set<string>} names The fields of the previous call, which keep their order. This call updates them.
 * @returns {Column[]}
 */
export function fieldColumns(records, names) {
  const objects = records.flatMap(record => fieldsOf(record) ?? []);
  if (objects.length * 2 <= records.length) return [WHOLE_VALUE];
  for (const name of names) if (!objects.some(fields => fields.has(name))) names.delete(name);
  for (const fields of objects) {
    for (const name of fields.keys()) {
      if (names.size === COLUMNS_MAX) break;
      names.add(name);
    }
  }
  /** @param {StoredRecord} record */
  const rest = record => {
    const fields = fieldsOf(record);
    if (!fields) return valuePreview(record);
    const omitted = fields.size - [...names].filter(name => fields.has(name)).length;
    return omitted > 0 && h("span", { class: "muted" }, plural(omitted, "more field"));
  };
  /** @type {Column[]} */
  const columns = [...names].map(name => ({
    title: name.length > TEXT_LENGTH_MAX ? `${cut(name, TEXT_LENGTH_MAX)}…` : name || '""',
    numeric: objects.every(fields => ["number", "null"].includes(typeOf(fields.get(name) ?? "null"))),
    cell: record => h("div", { class: "clipped mono" }, jsonLine(fieldsOf(record)?.get(name) ?? "", TEXT_LENGTH_MAX)),
  }));
  return records.some(rest) ? [...columns, { title: "Other", grow: true, cell: rest }] : columns;
}
