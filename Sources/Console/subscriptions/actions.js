// The confirmations for pausing and deleting a subscription.
import { call, path } from "../core/api.js";
import { bytes, compact, duration, durationMs, plural } from "../core/format.js";
import { currentRoute, href, navigate } from "../core/router.js";
import { toast } from "../ui/basics.js";
import { confirmDialog } from "../ui/dialog.js";
import { pathOf } from "./model.js";

/** @typedef {import("./model.js").Subscription} Subscription */

/**
 * Says how long a pause can last without losing records.
 * @param {any} stream Null if the caller cannot see it.
 * @param {string | null | undefined} oldestAge
 */
function retentionRisk(stream, oldestAge) {
  if (!stream) return ["The stream's retention still applies, and can delete records before they are delivered."];
  const { bytes: size } = stream.retention;
  const age = stream.default_retention ? null : stream.retention.age;
  if (!age && !size) {
    const period = stream.default_retention ? "until they are delivered" : "forever";
    return [`The stream keeps its records ${period}, so none are lost.`];
  }
  const leftMs = age && Math.max(0, durationMs(age) - durationMs(oldestAge ?? "0s"));
  return [
    age &&
      `The stream keeps records for ${age}. Resume within ${duration(leftMs)}, or undelivered records are deleted.`,
    size &&
      `Undelivered records are deleted when the stream exceeds ${bytes(size)}. It now holds ${bytes(stream.stats.bytes)}.`,
  ];
}

/** @param {Subscription} subscription @param {() => unknown} refresh */
export async function pauseSubscription(subscription, refresh) {
  const [{ status }, stream] = await Promise.all([
    call({ path: pathOf(subscription) }),
    call({ path: path`/v1/streams/${subscription.stream}`, query: { stats: true } }).catch(() => null),
  ]);
  const rate = stream?.stats.records_per_second;
  confirmDialog({
    title: "Pause delivery?",
    submitLabel: "Pause",
    danger: false,
    consequences: [
      status &&
        `The lag is now ${plural(status.backlog.records, "record")}.${rate ? ` It will grow by about ${compact(rate * 60)} per minute.` : ""}`,
      status?.in_flight > 0 && `${plural(status.in_flight, "message")} in flight can still be acknowledged.`,
      ...retentionRisk(stream, status?.backlog.oldest_age),
    ],
    request: () => ({ method: "POST", path: pathOf(subscription, ":pause") }),
    done: refresh,
  });
}

/** @param {Subscription} subscription @param {string} etag */
export function deleteSubscription(subscription, etag) {
  const lag = subscription.status?.backlog.records ?? "0";
  confirmDialog({
    title: "Delete the subscription?",
    submitLabel: "Delete",
    typeToConfirm: subscription.name,
    consequences: [
      "Its delivery progress and its list of dead letters are deleted permanently.",
      lag !== "0" && `${plural(lag, "unsettled record")} will not be delivered.`,
      subscription.delivery.type === "webhook"
        ? "The endpoint receives no more requests."
        : "Its consumers get an error.",
      "The records in the stream are not affected.",
    ],
    request: () => ({ method: "DELETE", path: pathOf(subscription), headers: { "If-Match": etag } }),
    done() {
      navigate(href(currentRoute().page));
      toast(`Deleted the subscription ${subscription.name}.`);
    },
  });
}
