// Loads the server's problems, and keeps the latest response for the counts in the menu.
import { call } from "./api.js";
import { poll } from "./connection.js";
import { refreshCaller } from "./session.js";

/** @typedef {{items: import("../ui/problems.js").Problem[], total: number, missing_nodes: any[]}} Problems */

const REFRESH_MS = 10_000;
/** @type {Problems} */
const NONE = { items: [], total: 0, missing_nodes: [] };

export let latestProblems = NONE;
/** Emits `change` after each response. */
export const problemUpdates = new EventTarget();
let loadedAtMs = -Infinity;

/** @param {AbortSignal} signal */
export async function loadProblems(signal, isBackground = false) {
  latestProblems = await call({ path: "/v1/problems", isBackground }, signal);
  loadedAtMs = performance.now();
  problemUpdates.dispatchEvent(new Event("change"));
  return latestProblems;
}

/**
 * Refreshes the problems unless the open page does. The page's own requests report an outage.
 * @param {AbortSignal} signal Aborts when the caller's session ends.
 */
export function pollProblems(signal) {
  [latestProblems, loadedAtMs] = [NONE, -Infinity];
  poll(signal, REFRESH_MS, async () => {
    if (performance.now() - loadedAtMs < 0.9 * REFRESH_MS) return;
    await loadProblems(signal, true).catch(error => {
      if (error.status === 401) refreshCaller().catch(() => {});
    });
  });
}
