// The first tab of a subscription: webhook health, settings and the position in each shard.
import { h } from "../core/dom.js";
import { ago, count, plural } from "../core/format.js";
import { badge, button, facts, section } from "../ui/basics.js";
import { creatorFact } from "../ui/related.js";
import { filterFacts } from "../ui/sql.js";
import { table } from "../ui/table.js";
import { describeCredentials } from "./credentials.js";
import { canManage, streamLink } from "./model.js";
import { rotateSecret, sendTest } from "./webhook.js";

/** @typedef {import("./model.js").Subscription} Subscription */

/** A stream can have 1,024 shards. Only those with the most lag are listed. */
const SHARDS_MAX = 64;

/** @param {Subscription} subscription @param {() => unknown} refresh */
function endpoint(subscription, refresh) {
  const { delivery, webhook } = subscription;
  const headers = Object.entries(delivery.headers ?? {});
  return section(
    {
      title: "Endpoint",
      actions: canManage(subscription) &&
        subscription.state !== "stream_replaced" && [
          button("Send test event", () => sendTest(subscription, refresh), { small: true }),
          button("Rotate secret", () => rotateSecret(subscription, refresh), { small: true }),
        ],
    },
    h(
      "div",
      { class: "card" },
      facts([
        ["URL", h("span", { class: "mono" }, delivery.url)],
        webhook && [
          "Circuit breaker",
          webhook.circuit === "closed"
            ? badge("Closed: delivering", "good")
            : badge(webhook.circuit === "open" ? "Open: suspended" : "Half open: probing", "bad"),
        ],
        webhook?.held_until ? ["Next request", ago(webhook.held_until)] : null,
        ["Last success", webhook?.last_success_at ? ago(webhook.last_success_at) : "None since the server started"],
        webhook?.last_error && ["Last failure", [ago(webhook.last_error.at), `: ${webhook.last_error.error}`]],
        ["Concurrency", webhook ? `${webhook.concurrency} now, at most ${delivery.concurrency}` : delivery.concurrency],
        ["Rate limit", delivery.rate_limit ? `${count(delivery.rate_limit)} per second` : "None"],
        [
          "Body",
          delivery.format === "batch"
            ? `Batches of up to ${plural(delivery.batch.max_records, "record")}`
            : delivery.format === "record"
              ? "The record's value"
              : "One CloudEvent",
        ],
        describeCredentials(delivery) ? ["Credentials", describeCredentials(delivery)] : null,
        headers.length > 0 && ["Custom headers", h("pre", null, headers.map(pair => pair.join(": ")).join("\n"))],
      ]),
    ),
  );
}

/** @param {Subscription} subscription */
function settings({ delivery, ordering, start, dead_letter: deadLetter, ...rest }) {
  const filtered = rest.status?.counts.filtered;
  const isPull = delivery.type === "pull";
  return section(
    { title: "Settings" },
    h(
      "div",
      { class: "card" },
      facts([
        ...filterFacts(rest),
        filtered && (rest.where || filtered !== "0") ? ["Filtered out", `${plural(filtered, "record")} since server start`] : null,
        ["Ordering", ordering === "none" ? "None" : `By ${ordering}`],
        [
          "Started at",
          { earliest: "The oldest record", tail: "New records only", rows: `The rows of ${rest.rows_of}` }[start] ??
            start.slice(1),
        ],
        rest.delay ? ["Delay", `${rest.delay} after the append`] : null,
        isPull ? ["Ack deadline", rest.ack_deadline] : ["Timeout", delivery.timeout],
        isPull && ["Maximum deliveries", rest.max_deliveries],
        isPull
          ? ["Redelivery delays", rest.backoff?.join(", ") || "None"]
          : ["Retry delays", delivery.retry.join(", ") || "No retries"],
        !isPull && ["Disabled after", delivery.disable_after ? `${delivery.disable_after} of failures` : "Never"],
        ["Dead-letter stream", deadLetter ? streamLink(deadLetter.stream) : "None"],
        ["Created", ago(rest.created_at)],
        creatorFact(rest),
      ]),
    ),
  );
}

/** @param {import("./model.js").Status} status */
function shards(status) {
  const rows = status.shards.map(shard => ({
    ...shard,
    lag: BigInt(shard.tail) - BigInt(shard.floor) - BigInt(shard.settled_above),
  }));
  const isCut = rows.length > SHARDS_MAX;
  if (isCut) rows.sort((a, b) => Number(b.lag - a.lag));
  const largest = Math.max(1, ...rows.map(({ lag }) => Number(lag)));
  return section(
    { title: "Shards", description: isCut && `The ${SHARDS_MAX} of ${count(rows.length)} shards with the most lag.` },
    table({
      label: "Position in each shard",
      rows: rows.slice(0, SHARDS_MAX),
      key: ({ shard }) => String(shard),
      columns: [
        { title: "Shard", cell: ({ shard }) => shard },
        { title: "Committed offset", numeric: true, cell: ({ floor }) => floor },
        { title: "Tail", numeric: true, cell: ({ tail }) => tail },
        { title: "Lag", numeric: true, cell: ({ lag }) => count(lag) },
        {
          title: "Relative lag",
          hideTitle: true,
          grow: true,
          secondary: true,
          cell: ({ lag }) => h("progress", { max: largest, value: Number(lag), "aria-hidden": true }),
        },
      ],
    }),
  );
}

/** @param {import("./model.js").Status} status */
function deletedRanges({ gaps }) {
  return (
    gaps.length > 0 &&
    section(
      { title: "Deleted before delivery" },
      table({
        label: "Deleted ranges",
        rows: gaps,
        key: gap => `${gap.shard}/${gap.from}`,
        columns: [
          { title: "Shard", cell: gap => gap.shard },
          { title: "From offset", numeric: true, cell: gap => gap.from },
          { title: "To offset", numeric: true, cell: gap => gap.to },
        ],
      }),
    )
  );
}

/** @param {Subscription} subscription @param {import("../core/dom.js").Child} charts @param {() => unknown} refresh */
export function summaryPanel(subscription, charts, refresh) {
  const { status, delivery } = subscription;
  const panels = (/** @type {import("../core/dom.js").Child[]} */ ...parts) => h("div", { class: "panels" }, parts);
  const positions = status && [shards(status), deletedRanges(status)];
  return delivery.type === "webhook"
    ? [panels(endpoint(subscription, refresh), settings(subscription)), charts, panels(positions)]
    : [panels(settings(subscription), positions), charts];
}
