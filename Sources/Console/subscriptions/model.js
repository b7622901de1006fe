// The API's description of a subscription, and small views of it that several panels share.
import { path } from "../core/api.js";
import { h } from "../core/dom.js";
import { href } from "../core/router.js";
import { can } from "../core/session.js";
import { badge } from "../ui/basics.js";

/** @typedef {{records: string, oldest_age: string | null}} Backlog */
/**
 * @typedef {object} WebhookStatus
 * @property {"closed" | "open" | "half_open"} circuit
 * @property {number} concurrency
 * @property {number} consecutive_failures
 * @property {string} [held_until]
 * @property {string} [last_success_at]
 * @property {{at: string, error: string}} [last_error]
 */
/**
 * @typedef {object} Status
 * @property {Backlog} backlog
 * @property {number} in_flight
 * @property {number} consumers
 * @property {{reason: string, detail: string} | null} blocked_by
 * @property {Record<"acked" | "redeliveries" | "dead_letters" | "dropped" | "missed" | "filtered", string>} counts
 * @property {{shard: number, floor: string, tail: string, settled_above: string}[]} shards
 * @property {{shard: number, from: string, to: string}[]} gaps
 * @property {{left: string}[]} replays
 * @property {string[]} [warnings]
 */
/**
 * @typedef {object} Subscription
 * @property {string} name
 * @property {string} stream
 * @property {string} start
 * @property {string} [rows_of]
 * @property {string} [where]
 * @property {string} [select]
 * @property {"key" | "shard" | "none"} ordering
 * @property {"active" | "paused" | "disabled" | "stream_replaced"} state
 * @property {{reason: string, at: string}} [disabled]
 * @property {string} [delay]
 * @property {boolean} [delete_with_stream]
 * @property {string} [ack_deadline]
 * @property {number} [max_deliveries]
 * @property {string[]} [backoff]
 * @property {number} max_in_flight
 * @property {{stream: string} | null} dead_letter
 * @property {{type: "pull" | "webhook"} & Record<string, any>} delivery
 * @property {string} created_at
 * @property {string} [revoked_token]
 * @property {string} [created_by]
 * @property {Status} [status]
 * @property {WebhookStatus} [webhook]
 * @property {{backlog: Backlog, in_flight: number, consumers: number, blocked_by: string | null, dead_letters: string,
 *   dropped: string, webhook?: WebhookStatus} | null} [stats] Only in lists.
 */

const NAME_LENGTH_SHOWN = 60;

/** @param {{name: string}} subscription */
export function pathOf({ name }, suffix = "") {
  return path`/v1/subscriptions/${name}` + suffix;
}

/**
 * Whether the caller can pause, test, rotate and delete.
 * @param {Subscription} subscription
 */
export function canManage({ name }) {
  return can("subscriptions:manage", name);
}

/**
 * Whether the caller can also edit and seek, which expose the stream's records.
 * @param {Subscription} subscription
 */
export function canRedeliver(subscription) {
  return (
    canManage(subscription) && can("streams:read", subscription.stream) && subscription.state !== "stream_replaced"
  );
}

/**
 * Whether the caller can see and resend requests, and replay dead letters.
 * @param {Subscription} subscription
 */
export function canResend(subscription) {
  return canRedeliver(subscription) || (!!subscription.webhook && can("webhooks:operate", subscription.name));
}

/**
 * Whether the last request failed. `consecutive_failures` does not count responses that blame the record, such as 422.
 * @param {WebhookStatus} webhook
 */
export function isFailing({ consecutive_failures: failures, last_error: error, last_success_at: success = "" }) {
  return failures > 0 || (error !== undefined && error.at > success);
}

/**
 * Sums up the state, worst condition first.
 * @param {Subscription} subscription
 */
export function healthBadge({ state, status, stats, webhook = stats?.webhook }) {
  const current = status ?? stats;
  if (state === "stream_replaced") return badge("Stream deleted", "bad");
  if (state === "disabled") return badge("Disabled", "bad");
  if (state === "paused") return badge("Paused");
  if (!current && !webhook) return badge("Unknown");
  if (current?.blocked_by) return badge("Blocked", "bad");
  if (webhook && webhook.circuit !== "closed") return badge("Endpoint down", "bad");
  if (webhook && isFailing(webhook)) return badge("Failing", "warn");
  if (!webhook && current?.consumers === 0 && current.backlog.records !== "0") return badge("No consumers", "warn");
  return badge("Active", "good");
}

/**
 * A link to a stream, or only its name if the caller cannot read it.
 * @param {string} stream
 */
export function streamLink(stream) {
  const text = stream.length > NAME_LENGTH_SHOWN ? `${stream.slice(0, NAME_LENGTH_SHOWN)}…` : stream;
  return can("streams:read", stream)
    ? h("a", { href: href("streams", stream), title: stream }, text)
    : h("span", { title: stream }, text);
}

/** @param {string[]} counts Decimal strings. */
export function sum(counts) {
  return counts.reduce((total, count) => total + BigInt(count), BigInt(0));
}
