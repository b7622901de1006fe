// Renders schemas as tables of fields.
import { h } from "../core/dom.js";

/** @typedef {import("./description.js").Description} Description */
/** @typedef {import("../core/dom.js").Child} Child */

const DEPTH_MAX = 6;

/** @param {any} node @returns {string} */
const schemaName = node => (node?.$ref?.startsWith("#/components/schemas/") ? node.$ref.split("/").pop() : "");

/**
 * Describes a type in a few words.
 * @param {Description} api
 * @param {any} node
 * @returns {string}
 */
export function typeOf(api, node) {
  if (node === true) return "any JSON";
  const schema = api.follow(node);
  const preset = schema.default ?? schema["x-default"];
  if (!schema.type && schema.allOf?.[0].$ref) return typeOf(api, { ...schema.allOf[0], default: preset });
  if ("const" in schema) return JSON.stringify(schema.const);
  if (schema.enum) return schema.enum.map((/** @type {unknown} */ one) => JSON.stringify(one)).join(" or ");
  /** @type {unknown[] | undefined} */
  const alternatives =
    schema.oneOf ?? schema.anyOf ?? (!schema.type && schema.else ? [schema.if, schema.else] : undefined);
  if (alternatives) return [...new Set(alternatives.map(one => typeOf(api, one)))].join(" or ");
  if (schema.type === "array") {
    const items = [schema, ...(schema.allOf ?? [])].find(one => one.items)?.items;
    return `array of ${items ? typeOf(api, items) : "any JSON"}`;
  }
  let text = [schema.type ?? (schema.properties ? "object" : "any JSON")].flat().join(" or ");
  if (text === "object" && schemaName(node)) text = schemaName(node);
  if (schema.minimum !== undefined || schema.maximum !== undefined)
    text += ` ${schema.minimum ?? "…"} to ${schema.maximum ?? "…"}`;
  return preset === undefined ? text : `${text} (default: ${JSON.stringify(preset)})`;
}

/**
 * @param {Description} api
 * @param {{name: string, required?: boolean, location?: string, schema: any, description?: string, nested?:
 *   HTMLElement[], open?: boolean}} parts
 */
export function fieldRow(api, { name, required, location, schema, description, nested = [], open }) {
  return h(
    "tr",
    null,
    h("td", null, name, required && [" ", h("em", null, "required")], location && h("div", { class: "in" }, location)),
    h(
      "td",
      null,
      h("div", { class: "type" }, typeOf(api, schema)),
      api.prose(description),
      nested.length > 0 && h("details", { open }, h("summary", null, "Fields"), nested),
    ),
  );
}

/**
 * One table for each object in a schema.
 * @param {Description} api
 * @param {any} node
 * @param {string[]} ancestors
 * @returns {HTMLElement[]}
 */
export function fieldTables(api, node, ancestors = []) {
  const schema = api.follow(node);
  if ((schemaName(node) && ancestors.includes(schemaName(node))) || ancestors.length > DEPTH_MAX) return [];
  const trail = [...ancestors, schemaName(node)];
  /** @type {unknown[]} */
  const parts = schema.oneOf ?? schema.anyOf ?? schema.allOf ?? (schema.items ? [schema.items] : []);
  const rows = Object.entries(schema.properties ?? {}).map(([name, value]) =>
    fieldRow(api, {
      name,
      required: schema.required?.includes(name),
      schema: value,
      description: api.follow(value).description,
      nested: fieldTables(api, value, trail),
    }),
  );
  return [
    ...(rows.length ? [h("table", { class: "fields" }, rows)] : []),
    ...parts.flatMap(one => fieldTables(api, one, trail)),
  ];
}
