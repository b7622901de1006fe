// Keeps small values for the caller until the tab closes or the caller signs out.
import { caller } from "./session.js";

/**
 * Holds the values for which the browser's storage is disabled or full. They last until the page is reloaded.
 * @type {Map<string, unknown>}
 */
const unsaved = new Map();
const keyOf = (/** @type {string} */ name) => `${name} ${caller.name ?? ""}`;

/** @param {string} name @returns {any} Null if nothing is stored. */
export function stored(name) {
  try {
    return unsaved.get(keyOf(name)) ?? JSON.parse(sessionStorage.getItem(keyOf(name)) ?? "null");
  } catch {
    return null;
  }
}

/** @param {string} name @param {unknown} value */
export function store(name, value) {
  try {
    sessionStorage.setItem(keyOf(name), JSON.stringify(value));
    unsaved.delete(keyOf(name));
  } catch {
    unsaved.set(keyOf(name), value);
  }
}
