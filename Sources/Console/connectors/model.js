// The API's description of a connector, and small views of it that several panels share.
import { path } from "../core/api.js";
import { can } from "../core/session.js";
import { badge } from "../ui/basics.js";

/**
 * @typedef {object} SourceStream
 * @property {string} name
 * @property {string | null} [namespace]
 * @property {string} stream
 * @property {string | null} [sync_mode]
 * @property {string[]} [cursor_field]
 * @property {boolean} [mirror]
 * @property {string[][] | null} [primary_key]
 */
/**
 * @typedef {object} Connector
 * @property {string} name
 * @property {string} type
 * @property {"source" | "destination"} kind
 * @property {Record<string, any> | null} config
 * @property {string} schedule
 * @property {SourceStream[]} [streams]
 * @property {string} [stream]
 * @property {string} [where]
 * @property {string} [select]
 * @property {string} [mode]
 * @property {boolean} [keep_unmatched]
 * @property {{stream: string} | null} [dead_letter]
 * @property {string} [target]
 * @property {string | null} [namespace]
 * @property {string[][]} [primary_key]
 * @property {"running" | "paused"} desired_state
 * @property {string} state
 * @property {string} node
 * @property {string | null} next_run_at
 * @property {number} restarts
 * @property {{type: string, message: string, at: string} | null} last_error
 * @property {{at: string} | null} checkpoint
 * @property {string} records
 * @property {string} bytes
 * @property {string} bad_lines
 * @property {string} [ignored_records]
 * @property {string} [filtered_records]
 * @property {string} [repaired_records]
 * @property {string | null} lag
 * @property {string} guarantee
 * @property {string} [revoked_token]
 * @property {string} created_at
 */

/** @type {Record<string, [string, import("../ui/basics.js").Tone]>} */
const STATES = {
  created: ["Starting", "info"],
  checking: ["Checking", "info"],
  running: ["Running", "good"],
  completed: ["Completed", "good"],
  paused: ["Paused", "neutral"],
  backoff: ["Retrying", "warn"],
  failed: ["Failed", "bad"],
};

/** @param {Connector} connector */
export function stateBadge({ state, desired_state: desired }) {
  return desired === "paused" && state !== "paused" ? badge("Pausing") : badge(...(STATES[state] ?? [state]));
}

/** @param {{name: string}} connector */
export function pathOf({ name }, suffix = "") {
  return path`/v1/connectors/${name}` + suffix;
}

/**
 * The scopes that the caller lacks to change or control a connector.
 * @param {Connector} connector
 */
export function missingScopes({ streams, stream = "", dead_letter: deadLetter }) {
  const needed = streams?.map(one => ["streams:append", one.stream]) ?? [["streams:read", stream]];
  if (deadLetter) needed.push(["streams:append", deadLetter.stream]);
  return [...new Set(needed.filter(([right, name]) => !can(right, name)).map(scope => scope.join(":")))];
}

/**
 * "public.orders"
 * @param {{name: string, namespace?: string | null}} stream
 */
export function qualifiedName({ name, namespace }) {
  return namespace ? `${namespace}.${name}` : name;
}

/**
 * Writes field paths as "id, address.city".
 * @param {string[][] | null | undefined} paths
 */
export function pathsText(paths) {
  return (paths ?? []).map(one => one.join(".")).join(", ");
}

/**
 * Parses the result of `pathsText`. Unchanged text returns `original`, because a field name can contain a dot.
 * @param {string} text
 * @param {string[][] | null} [original]
 */
export function pathsFrom(text, original) {
  if (original && text === pathsText(original)) return original;
  return text
    .split(",")
    .map(one => one.trim())
    .filter(Boolean)
    .map(one => one.split("."));
}
