// Interprets the JSON Schema of a connector: which control each field needs, its order, and its initial value.
import { equal, isObject, lookUp, member } from "../core/documents.js";

/** @typedef {Record<string, any>} Schema */
/**
 * @typedef {"const" | "secret" | "enum" | "boolean" | "number" | "string" | "object" | "variants" | "choices" | "list"
 *   | "json"} Kind
 */

/** The text that the API shows instead of a secret. Sending it back keeps the stored secret. */
export const MASK = "****";

/** Recursive schemas are expanded to this depth. Deeper values are edited as JSON. */
export const DEPTH_MAX = 8;

/** @param {Schema} base @param {Schema} more @returns {Schema} */
function combine(base, more) {
  const combined = { ...base, ...more };
  if (base.properties && more.properties) combined.properties = { ...base.properties, ...more.properties };
  if (Array.isArray(base.required) && Array.isArray(more.required))
    combined.required = [...base.required, ...more.required];
  return combined;
}

/**
 * Flattens `$ref`, `allOf` and nullable types. Real alternatives end up in `oneOf`.
 * An unresolvable reference is marked as secret, as the server does.
 * @param {any} node
 * @param {Schema} root
 * @returns {Schema}
 */
export function resolve(node, root, depth = 0) {
  if (!isObject(node) || depth > DEPTH_MAX) return {};
  const { $ref, allOf, anyOf, oneOf, ...own } = node;
  /** @type {Schema} */
  let schema = {};
  if (typeof $ref === "string") {
    const target = lookUp(root, $ref);
    schema = target === undefined ? { airbyte_secret: true } : resolve(target, root, depth + 1);
  }
  for (const part of Array.isArray(allOf) ? allOf : []) schema = combine(schema, resolve(part, root, depth + 1));
  const listed = oneOf ?? anyOf;
  const alternatives = (Array.isArray(listed) ? listed : [])
    .map(one => resolve(one, root, depth + 1))
    .filter(one => one.type !== "null");
  if (alternatives.length === 1) schema = combine(schema, alternatives[0] ?? {});
  schema = combine(schema, own);
  if (alternatives.length > 1) {
    if (alternatives.every(one => "const" in one)) schema.enum = alternatives.map(one => one.const);
    else schema.oneOf = alternatives;
    if (alternatives.some(one => one.airbyte_secret)) schema.airbyte_secret = true;
  }
  if (Array.isArray(schema.type)) {
    const types = schema.type.filter(type => type !== "null");
    if (types.length === 1) schema.type = types[0];
  }
  return schema;
}

/**
 * Chooses the control for a resolved schema.
 * @param {Schema} schema
 * @param {Schema} root
 * @returns {Kind}
 */
export function kindOf(schema, root) {
  if (schema.airbyte_secret) return "secret";
  if ("const" in schema) return "const";
  if (Array.isArray(schema.enum)) return "enum";
  if (schema.oneOf)
    return schema.oneOf.every((/** @type {Schema} */ one) => isObject(one.properties)) ? "variants" : "json";
  if (schema.type === "boolean" || schema.type === "string") return schema.type;
  if (schema.type === "integer" || schema.type === "number") return "number";
  if (schema.type === "array" && isObject(schema.items)) {
    const item = kindOf(resolve({ ...resolve(schema.items, root), items: undefined }, root), root);
    return item === "enum" ? "choices" : item === "json" ? "json" : "list";
  }
  return isObject(schema.properties) && Object.keys(schema.properties).length > 0 ? "object" : "json";
}

/**
 * Lists the fields of an object in display order: by `order`, then required fields, then as declared.
 * @param {Schema} schema
 * @param {Schema} root
 * @returns {{name: string, schema: Schema, required: boolean}[]}
 */
export function fieldsOf(schema, root) {
  const required = Array.isArray(schema.required) ? schema.required : [];
  const rank = (/** @type {Schema} */ one) => (typeof one.order === "number" ? one.order : Number.MAX_SAFE_INTEGER);
  return Object.entries(isObject(schema.properties) ? schema.properties : {})
    .map(([name, node]) => ({ name, schema: resolve(node, root), required: required.includes(name) }))
    .sort((a, b) => rank(a.schema) - rank(b.schema) || Number(b.required) - Number(a.required));
}

/**
 * The alternatives of a `oneOf`, each including the fields that they share.
 * @param {Schema} schema
 * @returns {Schema[]}
 */
export function variantsOf(schema) {
  const shared = { properties: schema.properties ?? {}, required: schema.required ?? [] };
  return schema.oneOf.map((/** @type {Schema} */ one) => combine(shared, one));
}

/**
 * The only value that a field allows, or undefined. Older connectors write it as an `enum` of one.
 * @param {Schema} schema
 */
export function constantOf(schema) {
  return "const" in schema ? schema.const : schema.enum?.length === 1 ? schema.enum[0] : undefined;
}

/**
 * Returns the index of the alternative that describes `value`, or -1. Constant fields decide, and then shared field
 * names.
 * @param {Schema[]} variants
 * @param {any} value
 * @param {Schema} root
 */
export function variantIndex(variants, value, root) {
  if (!isObject(value)) return -1;
  const scores = variants.map(variant => {
    let score = 0;
    for (const { name, schema, required } of fieldsOf(variant, root)) {
      const constant = constantOf(schema),
        given = member(value, name);
      if (given === undefined) score -= required ? 0.5 : 0;
      else if (constant === undefined) score += 1;
      else if (equal(constant, given)) score += 1000;
      else return -Infinity;
    }
    return score;
  });
  const best = Math.max(...scores);
  return best === -Infinity ? -1 : scores.indexOf(best);
}

/**
 * The value that a new configuration starts with.
 * @param {Schema} schema
 * @param {Schema} root
 * @returns {any}
 */
export function initialValue(schema, root, required = true, depth = 0) {
  const kind = kindOf(schema, root),
    preset = schema.default ?? undefined;
  if (kind === "const") return schema.const;
  if (kind === "secret" || depth > DEPTH_MAX) return undefined;
  if (kind === "variants") {
    const variants = variantsOf(schema),
      index = variantIndex(variants, preset, root);
    if (index < 0 && !required) return undefined;
    return { ...initialValue(variants[Math.max(index, 0)] ?? {}, root, true, depth + 1), ...(index < 0 ? {} : preset) };
  }
  if (kind !== "object") return preset ?? (required ? constantOf(schema) : undefined);
  if (!required && !isObject(preset)) return undefined;
  const entries = fieldsOf(schema, root).map(field => [
    field.name,
    initialValue(field.schema, root, field.required || constantOf(field.schema) !== undefined, depth + 1),
  ]);
  return {
    ...Object.fromEntries(entries.filter(([, value]) => value !== undefined)),
    ...(isObject(preset) ? preset : {}),
  };
}

/**
 * Removes the formatting tags that Airbyte descriptions use, and keeps the targets of links. The result is only ever
 * shown as text.
 * @param {any} html
 */
export function plainText(html) {
  if (typeof html !== "string") return "";
  /** @type {Record<string, string>} */
  const entities = { lt: "<", gt: ">", amp: "&", quot: '"', "#39": "'", nbsp: " " };
  return html
    .slice(0, 4000)
    .replace(/<a\s[^<>]*?href=["'](https?:[^"'<>]*)["'][^<>]*>([^<]*)<\/a>/gi, (_, url, label) =>
      label === url ? url : `${label} (${url})`,
    )
    .replace(/<(br\s*\/?|\/p|\/?[uo]l)>/gi, "\n")
    .replace(/<li>/gi, "\n• ")
    .replace(/<\/?(b|i|em|strong|code|pre|p|li|tt)>/gi, "")
    .replace(/&(lt|gt|amp|quot|#39|nbsp);/g, (_, name) => entities[name] ?? "")
    .replace(/\s*\n\s*/g, "\n")
    .trim();
}
