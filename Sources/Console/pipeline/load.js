// Loads the resources of the pipeline graph, with a bounded number of requests.
import { ApiError, call, path } from "../core/api.js";
import { loadProblems } from "../core/problems.js";
import { can } from "../core/session.js";
import { canOpen } from "../core/shell.js";
import { RESOURCE_TYPES } from "../ui/related.js";

export const RESOURCES_MAX = 1000;
const STREAMS_MAX = 200;
const LOOKUPS_MAX = 20;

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

/**
 * Looks up the drawn streams that are not among the busiest, which includes deleted ones.
 * @param {import("./graph.js").Vertex[]} drawn
 * @param {AbortSignal} signal
 */
export async function loadUnlistedStreams(drawn, signal) {
  const unlisted = drawn.filter(({ type, resource }) => type === "stream" && !resource);
  for (const vertex of unlisted) {
    if (!["read", "append", "manage"].some(right => can(`streams:${right}`, vertex.name))) vertex.absence = "No access";
  }
  for (const vertex of unlisted.filter(({ absence }) => !absence).slice(0, LOOKUPS_MAX)) {
    try {
      const request = { path: path`/v1/streams/${vertex.name}`, query: { stats: true }, isBackground: true };
      const stream = await call(request, signal);
      [vertex.resource, vertex.rate] = [stream, stream.stats.records_per_second];
      // Each further lookup could wait for the same unreachable node.
      if (!stream.stats.complete) return;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.status !== 404) return;
      vertex.absence = "Does not exist";
    }
  }
}
