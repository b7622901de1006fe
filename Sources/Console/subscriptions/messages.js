// The tabs that list a subscription's consumers, in-flight messages, retries and dead letters.
import { ApiError, call, path } from "../core/api.js";
import { curl } from "../core/curl.js";
import { h } from "../core/dom.js";
import { ago, count, fullTime, plural } from "../core/format.js";
import { can } from "../core/session.js";
import { recordDetails } from "../streams/record-view.js";
import { badge, button, emptyState, facts, notice, section, toast } from "../ui/basics.js";
import { codeBlock, curlButton } from "../ui/copy.js";
import { confirmDialog } from "../ui/dialog.js";
import { listView, pageRequest } from "../ui/resource.js";
import { view } from "../ui/view.js";
import { canManage, canResend, pathOf, streamLink, sum } from "./model.js";

/** @typedef {import("./model.js").Subscription} Subscription */
/** @typedef {{shard: number, offset: string}} Position */
/** @typedef {Position & {deliveries: number, reason: string, at: string, place: Position | null}} DeadLetter */

const PAGE_SIZE = 50;

/** @param {string} consumer */
const consumerName = consumer =>
  consumer ? h("span", { title: consumer }, consumer) : h("span", { class: "muted" }, "Unnamed");

/**
 * Loads and shows one record. If the stream no longer has it, shows its copy in the dead-letter stream.
 * @param {Subscription} subscription
 * @param {Position & {place?: Position | null}} position
 * @param {AbortSignal} signal
 */
function recordView({ stream, dead_letter: deadLetter }, position, signal) {
  const copies = [
    { ...position, stream },
    ...(deadLetter && position.place ? [{ ...position.place, stream: deadLetter.stream }] : []),
  ].filter(copy => can("streams:read", copy.stream));
  if (copies.length === 0)
    return notice("info", "Showing the record requires the scope ", h("code", null, `streams:read:${stream}`), ".");

  /** @param {AbortSignal} attempt */
  async function load(attempt) {
    for (const copy of copies) {
      const request = {
        path: path`/v1/streams/${copy.stream}/shards/${copy.shard}/records`,
        query: { from: copy.offset, limit: 1 },
      };
      const { records } = await call(request, attempt).catch(error => {
        if (error instanceof ApiError && error.code === "trimmed") return { records: [] };
        throw error;
      });
      if (records[0]?.offset === copy.offset) return { source: copy.stream, record: records[0] };
    }
    return null;
  }

  return view({
    signal,
    everyMs: 0,
    load,
    render: found =>
      found
        ? [
            found.source !== stream && h("p", { class: "muted" }, "This is the copy in the dead-letter stream."),
            recordDetails(found.source, found.record),
          ]
        : notice("warn", "Retention, a trim or an erasure has deleted this record."),
  }).node;
}

/** @param {Subscription} subscription @param {AbortSignal} signal */
export function consumersPanel(subscription, signal) {
  const request = pageRequest(pathOf(subscription, "/consumers"));
  return section(
    {
      title: "Consumers",
      description: "Connected now, or active within the last minute.",
      actions: curlButton(request),
    },
    listView({
      signal,
      label: "Consumers",
      load: attempt => call(request, attempt),
      key: (/** @type {Record<string, any>} */ row) => `${row.consumer} ${row.since}`,
      columns: [
        { title: "Consumer", grow: true, cell: row => consumerName(row.consumer) },
        {
          title: "State",
          cell: row =>
            row.in_flight ? badge("Processing", "info") : row.waiting ? badge("Waiting", "good") : badge("Idle"),
        },
        { title: "Protocol", secondary: true, cell: row => (row.kind === "sse" ? "SSE" : "Pull") },
        {
          title: "In flight",
          numeric: true,
          cell: row => count(row.in_flight) + (row.max_in_flight ? ` of ${count(row.max_in_flight)}` : ""),
        },
        { title: "First seen", secondary: true, cell: row => ago(row.since) },
        { title: "Last seen", secondary: true, cell: row => ago(row.last_seen) },
      ],
      empty: () =>
        emptyState(
          "No consumers",
          "A worker appears here when it requests records:",
          codeBlock(
            curl({ method: "POST", path: pathOf(subscription, ":pull"), body: { wait: "20s", consumer: "worker-1" } }),
          ),
        ),
    }).node,
  );
}

/** @param {Subscription} subscription @param {AbortSignal} signal */
export function inFlightPanel(subscription, signal) {
  const request = pageRequest(pathOf(subscription, "/in_flight"));
  return section(
    { title: "In-flight messages", description: "Delivered, but not yet acknowledged.", actions: curlButton(request) },
    listView({
      signal,
      label: "In-flight messages",
      load: attempt => call(request, attempt),
      key: (/** @type {Position & {consumer: string, delivery: number, deadline: string | null}} */ row) =>
        `${row.shard}/${row.offset}`,
      columns: [
        { title: "Shard", cell: row => row.shard },
        { title: "Offset", numeric: true, cell: row => row.offset },
        { title: "Consumer", grow: true, cell: row => consumerName(row.consumer) },
        {
          title: "Delivery",
          numeric: true,
          secondary: true,
          cell: row => (row.delivery > 1 ? badge(row.delivery, "warn") : row.delivery),
        },
        { title: "Deadline", secondary: true, cell: row => ago(row.deadline) },
      ],
      details: (row, lifetime) => recordView(subscription, row, lifetime),
      empty: () =>
        emptyState("Nothing is in flight", "Messages appear here between their delivery and their acknowledgement."),
    }).node,
  );
}

/** @param {Subscription} subscription @param {AbortSignal} signal */
export function retriesPanel(subscription, signal) {
  const request = pageRequest(pathOf(subscription, "/retries"));
  const canRetry = subscription.state === "active" && (canManage(subscription) || canResend(subscription));
  /** @type {(body?: Position) => Promise<void>} */
  const retry = async body => {
    const { released } = await call({ method: "POST", path: pathOf(subscription, ":retry"), body });
    toast(`Retrying ${plural(released, "record")}.`);
    await list.refresh();
  };
  const list = listView({
    signal,
    label: "Retries",
    load: attempt => call(request, attempt),
    key: (/** @type {Position & {deliveries: number, next_attempt: string | null}} */ row) =>
      `${row.shard}/${row.offset}`,
    columns: [
      { title: "Shard", cell: row => row.shard },
      { title: "Offset", numeric: true, cell: row => row.offset },
      { title: "Deliveries", numeric: true, secondary: true, cell: row => row.deliveries },
      { title: "Next attempt", grow: true, cell: row => ago(row.next_attempt) },
      canRetry && {
        title: "Actions",
        hideTitle: true,
        cell: ({ shard, offset }) =>
          button("Retry", () => retry({ shard, offset }), {
            small: true,
            label: `Retry offset ${offset} of shard ${shard}`,
          }),
      },
    ],
    empty: () => emptyState("No retries", "Records appear here when their delivery fails."),
  });
  return section(
    { title: "Retries", actions: [curlButton(request), canRetry && button("Retry all now", () => retry())] },
    list.node,
  );
}

/**
 * @param {Subscription} subscription
 * @param {DeadLetter | null} only The record to replay, or null for all.
 * @param {() => unknown} refresh
 */
function replay(subscription, only, refresh) {
  const body = only
    ? { from: { [only.shard]: only.offset }, to: { [only.shard]: String(BigInt(only.offset) + BigInt(1)) } }
    : {};
  confirmDialog({
    title: only ? `Replay offset ${only.offset} of shard ${only.shard}?` : "Replay all dead letters?",
    submitLabel: "Replay",
    danger: false,
    consequences: [
      only
        ? "The record is delivered again, while normal delivery continues."
        : "Every dead-lettered record that is still in the source stream is delivered again, while normal delivery continues.",
      "A record that fails again is dead-lettered again, so fix the cause first.",
      subscription.dead_letter && "The copies in the dead-letter stream are not removed.",
    ],
    request: () => ({ method: "POST", path: pathOf(subscription, "/dead_letters:replay"), body }),
    done({ items }) {
      const total = sum(items.map((/** @type {{left: string}} */ shard) => shard.left));
      if (total > 0) toast(`Replaying ${plural(total, "record")}.`);
      else toast("Nothing was replayed. The records were already replayed, or are no longer in the stream.", "warn");
      return refresh();
    },
  });
}

/** @param {Subscription} subscription @param {AbortSignal} signal @param {() => unknown} refreshStatus */
export function deadLettersPanel(subscription, signal, refreshStatus) {
  // The API lists the oldest first, but the newest matter most. One request returns all that the server keeps.
  const request = { path: pathOf(subscription, "/dead_letters"), query: { page_size: 1000 } };
  const start = Math.max(0, Number(new URLSearchParams(location.search).get("page_token")) || 0);
  /** @type {() => unknown} */
  const refresh = () => Promise.all([list.refresh(), refreshStatus()]);
  const list = listView({
    signal,
    label: "Dead letters",
    async load(attempt) {
      const { items } = await call(request, attempt);
      return {
        items: items.reverse().slice(start, start + PAGE_SIZE),
        next_page_token: start + PAGE_SIZE < items.length ? String(start + PAGE_SIZE) : "",
        summary:
          items.length === 1000
            ? "The last 1,000 dead letters, newest first."
            : items.length > 0 && `${plural(items.length, "dead letter")}, newest first.`,
      };
    },
    key: (/** @type {DeadLetter} */ row) => `${row.shard}/${row.offset} at ${row.at}`,
    columns: [
      { title: "Time", secondary: true, cell: row => ago(row.at) },
      { title: "Shard", secondary: true, cell: row => row.shard },
      { title: "Offset", numeric: true, cell: row => row.offset },
      {
        title: "Reason",
        grow: true,
        cell: row =>
          h("span", { title: row.reason }, row.reason.replace(/^max_deliveries/, "Too many failed deliveries")),
      },
      { title: "Deliveries", numeric: true, secondary: true, cell: row => row.deliveries },
      canResend(subscription) && {
        title: "Actions",
        hideTitle: true,
        cell: row =>
          h(
            "div",
            { class: "actions" },
            button("Replay", () => replay(subscription, row, refresh), {
              small: true,
              label: `Replay offset ${row.offset} of shard ${row.shard}`,
            }),
          ),
      },
    ],
    details: (row, lifetime) => [
      facts([
        ["Reason", row.reason],
        ["Dead-lettered", fullTime(row.at)],
      ]),
      subscription.status && recordView(subscription, row, lifetime),
    ],
    empty: () =>
      emptyState("No dead letters", "Records appear here when a consumer rejects them or their last delivery fails."),
  });
  return section(
    {
      title: "Dead letters",
      description: subscription.dead_letter
        ? ["Copies are appended to ", streamLink(subscription.dead_letter.stream), "."]
        : subscription.status &&
          "There is no dead-letter stream, so these records can be replayed only while the source stream retains them.",
      actions: [
        curlButton(request),
        canResend(subscription) && button("Replay all", () => replay(subscription, null, refresh)),
      ],
    },
    list.node,
  );
}
