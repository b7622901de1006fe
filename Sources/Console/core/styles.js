// Loads a style sheet that only one page needs.
import { imported } from "./connection.js";
import { h } from "./dom.js";

/** @type {Map<string, Promise<unknown>>} */
const requested = new Map();

/** @param {string} file The path below `/console/assets`. */
export function loadStyle(file) {
  const loading =
    requested.get(file) ??
    new Promise((onload, onerror) => {
      document.head.append(h("link", { rel: "stylesheet", href: `/console/assets/${file}`, onload, onerror }));
    });
  requested.set(file, loading);
  return imported(loading);
}
