// What continuous queries and views have in common, and the words in which they differ.
import { path } from "../core/api.js";
import { badge } from "../ui/basics.js";

/** @typedef {{page: "queries" | "views", noun: string, title: string, purpose: string}} Kind */
/**
 * @typedef {{name: string, sql: string, inputs: string[], state: keyof typeof STATES} & Record<string, any>} Query
 * A query or view, as the API returns it.
 */

/** @type {Kind} */
export const QUERY = {
  page: "queries",
  noun: "query",
  title: "Queries",
  purpose: "A continuous query transforms, joins or windows streams, and appends its results to another stream.",
};

/** @type {Kind} */
export const VIEW = {
  page: "views",
  noun: "view",
  title: "Views",
  purpose: "A view keeps the result of a statement up to date, so that you can read it by key or follow it live.",
};

const STATES = /** @type {const} */ ({
  starting: ["Starting", "neutral"],
  running: ["Running", "good"],
  backoff: ["Retrying", "warn"],
  paused: ["Paused", "neutral"],
  failed: ["Failed", "bad"],
  unknown: ["Unknown", "warn"],
});

/** @param {Query} query */
export function stateBadge({ state }) {
  const [title, tone] = STATES[state];
  return badge(title, tone);
}

/** @param {Kind} kind @param {string} name */
export function pathOf(kind, name, suffix = "") {
  return path`/v1/${kind.page}/${name}` + suffix;
}

/**
 * Formats a status field, which is absent while its node does not respond.
 * @param {string | null | undefined} value
 * @param {(value: string) => string} format
 */
export function known(value, format) {
  return value === null || value === undefined ? "–" : format(value);
}

/**
 * Returns no figures while the state is loading, because the server reports zero until then.
 * @param {Record<string, any>} query
 */
export function stateSize({ state, state_rows: rows, state_bytes: bytes }) {
  return state === "starting" ? {} : { rows, bytes };
}

/** The period of the counts of processed, written and rejected records, which survive a restart of the server. */
export const COUNT_PERIOD = "since creation or reset";
