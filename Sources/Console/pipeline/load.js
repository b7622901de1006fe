// Loads the resources of the pipeline graph, with a number of requests that does not depend on how many there are.
import { call } from "../core/api.js";
import { loadProblems } from "../core/problems.js";
import { canOpen } from "../core/shell.js";
import { RESOURCE_TYPES } from "../ui/related.js";

export const RESOURCES_MAX = 1000;
const STREAMS_MAX = 200;

/**
 * Lists the first resources of a type. If there are more, adds those that the user is looking for.
 * @param {string} type
 * @param {string} wanted A name or a part of one.
 * @param {AbortSignal} signal
 * @returns {Promise<{type: string, items: Record<string, any>[], total: number, isPartial: boolean, missing: any[]}>}
 */
async function list(type, wanted, signal) {
  const collection = RESOURCE_TYPES[type]?.page ?? "";
  if (!canOpen(collection)) return { type, items: [], total: 0, isPartial: false, missing: [] };
  const isStream = type === "stream";
  const common = { page_size: isStream ? STREAMS_MAX : RESOURCES_MAX, stats: isStream || type === "subscription" || null };
  /** @param {import("../core/api.js").Query} query */
  const get = query => call({ path: `/v1/${collection}`, query: { ...common, ...query } }, signal);
  const first = await get({ sort: isStream ? "rate" : null });
  const pages = [first];
  if (first.next_page_token && wanted && isStream) pages.push(await get({ search: wanted }));
  if (first.next_page_token && /^[A-Za-z0-9][\w.~-]{0,254}$/.test(wanted)) {
    pages.push(await get({ prefix: wanted }));
    if (type === "subscription" || type === "inbox") pages.push(await get({ stream: wanted }));
  }
  const items = pages.flatMap(page => page.items);
  const missing = first.missing_nodes ?? [];
  return { type, items, total: first.total ?? items.length, isPartial: Boolean(first.next_page_token), missing };
}

/**
 * Sends one request at a time, which leaves connections for other tabs and works under a rate limit.
 * @param {string} wanted
 * @param {AbortSignal} signal
 */
export async function loadPipeline(wanted, signal) {
  const lists = [];
  for (const type of ["stream", "inbox", "connector", "subscription", "query", "view"]) {
    lists.push(await list(type, wanted, signal));
  }
  return { lists, timeMs: performance.now(), problems: await loadProblems(signal) };
}
