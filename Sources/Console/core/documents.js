// Reads, compares and diffs parsed JSON documents.

/** @param {any} value @returns {value is Record<string, any>} Whether `value` is a JSON object. */
export function isObject(value) {
  return typeof value === "object" && value !== null && Object.getPrototypeOf(value) === Object.prototype;
}

/**
 * Reads an own property, so that a field named `constructor` is not found on the prototype.
 * @param {any} object
 * @param {string} name
 */
export function member(object, name) {
  return isObject(object) && Object.hasOwn(object, name) ? object[name] : undefined;
}

/**
 * Returns the value at a `#/…` pointer, or undefined.
 * @param {any} root
 * @param {string} pointer
 * @returns {any}
 */
export function lookUp(root, pointer) {
  if (!pointer.startsWith("#")) return undefined;
  return pointer
    .split("/")
    .slice(1)
    .reduce((node, key) => node?.[key.replaceAll("~1", "/").replaceAll("~0", "~")], root);
}

/**
 * Compares JSON values, ignoring the order of object members.
 * @param {any} a
 * @param {any} b
 * @returns {boolean}
 */
export function equal(a, b) {
  if (Array.isArray(a) && Array.isArray(b))
    return a.length === b.length && a.every((item, index) => equal(item, b[index]));
  if (!isObject(a) || !isObject(b)) return JSON.stringify(a) === JSON.stringify(b);
  return [...Object.keys(a), ...Object.keys(b)].every(name => equal(member(a, name), member(b, name)));
}

/**
 * Returns the JSON merge patch (RFC 7396) that turns `before` into `after`. Unchanged members, and therefore masked
 * secrets, are not in it.
 * @param {Record<string, any>} before
 * @param {Record<string, any>} after
 * @returns {Record<string, any>}
 */
export function mergePatch(before, after) {
  return Object.fromEntries(
    [...new Set([...Object.keys(after), ...Object.keys(before)])].flatMap(name => {
      const old = member(before, name),
        value = member(after, name);
      if (equal(old ?? null, value ?? null)) return [];
      return [[name, isObject(old) && isObject(value) ? mergePatch(old, value) : (value ?? null)]];
    }),
  );
}
