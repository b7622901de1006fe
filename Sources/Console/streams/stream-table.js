// The table of streams and its empty state, which the overview and the list share.
import { curl } from "../core/curl.js";
import { imported } from "../core/connection.js";
import { h } from "../core/dom.js";
import { ago, bytes, compact, count } from "../core/format.js";
import { href } from "../core/router.js";
import { can } from "../core/session.js";
import { badge, button, emptyState } from "../ui/basics.js";
import { sparkline } from "../ui/chart.js";
import { codeBlock } from "../ui/copy.js";
import { table } from "../ui/table.js";

/**
 * @typedef {object} Stream A stream with `stats=true`.
 * @property {string} name
 * @property {string} incarnation
 * @property {string} [erasure_revision]
 * @property {number} shards
 * @property {{age: string | null, bytes: string | null}} retention
 * @property {boolean} [default_retention] Whether the age is the default of a table or view, which never deletes a
 *   record that a reader still needs.
 * @property {Record<string, string>} labels
 * @property {{requests_per_second?: number | null, bytes_per_second?: string | null, stored_bytes?: string | null}}
 *   [limits]
 * @property {string} created_at
 * @property {{local: string} | null} [tier] Null if tiering was turned off.
 * @property {boolean} [closed]
 * @property {boolean} [table]
 * @property {Record<string, {type: string, required?: boolean, key?: boolean, values?: string[]}>} [columns]
 * @property {string | null} [captured_by] The source that keeps the table equal to a database. Clients cannot append.
 * @property {string} [content_type]
 * @property {string} [expires_at]
 * @property {string} [idle_ttl]
 * @property {string} [close_after]
 * @property {{records: string, bytes: string, last_record_at: string | null, records_per_second: number,
 *   bytes_per_second: number, history: number[], complete: boolean}} stats
 */

/** The period over which the server computes `records_per_second`. */
export const RATE_PERIOD = "last 10–20 s";

/**
 * Searching and sorting take the server longer with many streams, so they are repeated less often.
 * @param {number} streamCount
 */
export function refreshIntervalMs(streamCount) {
  return Math.min(60_000, Math.max(5000, streamCount));
}

/** @param {Stream} stream */
export function retentionText({ retention, default_retention: isDefault }) {
  const age = isDefault ? `${retention.age} (default)` : retention.age;
  return [age, retention.bytes && bytes(retention.bytes)].filter(Boolean).join(" or ") || "Unlimited";
}

/**
 * Marks a statistic as a lower bound if some shards are missing from it.
 * @param {Stream} stream
 * @param {string} text
 */
export function atLeast({ stats }, text) {
  return stats.complete ? text : h("span", { title: "The values of some shards are not available." }, `≥ ${text}`);
}

export function createButton() {
  return button("Create stream", async () => (await imported(import("./settings.js"))).createStream(), {
    kind: "primary",
    icon: "plus",
  });
}

/**
 * The buttons that edit, trim and delete a stream, each false if it is not available. Their dialogs are loaded on demand.
 * @param {string} name
 * @param {{onChange: () => unknown, onDelete?: () => unknown, isView?: boolean, inRow?: boolean}} options The stream of
 *   a view is deleted only with its view.
 */
export function manageButtons(name, { onChange, onDelete = onChange, isView = false, inRow = false }) {
  /** @param {string} verb @param {import("../ui/icon.js").IconName} icon @param {() => Promise<unknown>} action */
  const make = (verb, icon, action) =>
    can("streams:manage", name) &&
    (inRow
      ? button(null, action, { icon, kind: "quiet", small: true, label: `${verb} ${name}` })
      : button(verb, action, { kind: verb === "Edit" ? undefined : "danger" }));
  return {
    edit: make("Edit", "edit", async () => (await imported(import("./settings.js"))).editStream(name, onChange, isView)),
    trim: make("Trim", "trim", async () => (await imported(import("./removal.js"))).trimStream(name, onChange)),
    remove:
      !isView &&
      make("Delete", "delete", async () => (await imported(import("./removal.js"))).deleteStream(name, onDelete)),
  };
}

/**
 * @param {Stream[]} streams
 * @param {{sort?: import("../ui/table.js").Sort, onChange?: () => unknown, views?: Set<string>}} options With
 *   `onChange`, rows have buttons.
 */
export function streamTable(streams, { sort, onChange, views } = {}) {
  return table({
    label: "Streams",
    rows: streams,
    key: stream => stream.name,
    sort,
    columns: [
      {
        title: "Name",
        sort: "name",
        grow: true,
        cell: ({ name, closed, table: isTable }) => [
          isTable && badge("Table"),
          closed && badge("Closed"),
          views?.has(name) && badge("View"),
          h("a", { href: href("streams", name), title: name }, name),
        ],
      },
      { title: "Shards", numeric: true, secondary: true, cell: stream => count(stream.shards) },
      {
        title: "Records",
        period: "stored now",
        sort: "records",
        numeric: true,
        cell: stream => atLeast(stream, count(stream.stats.records)),
      },
      { title: "Size", sort: "bytes", numeric: true, cell: stream => atLeast(stream, bytes(stream.stats.bytes)) },
      {
        title: "Rate",
        period: RATE_PERIOD,
        sort: "rate",
        numeric: true,
        secondary: true,
        cell: ({ stats }) =>
          h("span", { class: "rate" }, `${compact(stats.records_per_second)}/s`, sparkline(stats.history)),
      },
      {
        title: "Last record",
        sort: "last_record_at",
        secondary: true,
        cell: stream => ago(stream.stats.last_record_at),
      },
      { title: "Retention", secondary: true, cell: retentionText },
      onChange !== undefined &&
        can("streams:manage") && {
          title: "Actions",
          hideTitle: true,
          secondary: true,
          cell: ({ name }) =>
            h(
              "div",
              { class: "actions manage" },
              Object.values(manageButtons(name, { onChange, isView: views?.has(name), inRow: true })),
            ),
        },
    ],
  });
}

export function noStreamsState() {
  if (!can("streams:manage")) return emptyState("No streams", "No stream exists that your token can access.");
  return emptyState(
    "Create your first stream",
    "A stream stores records in order. Create one here, or from a terminal.",
    createButton(),
    can("streams:manage", "orders") &&
      codeBlock(curl({ method: "PUT", path: "/v1/streams/orders" }), "Copy the command"),
  );
}

/**
 * Whether the stream has reached its storage quota, and therefore rejects appends.
 * @param {Record<string, any>} stream
 */
export function isFull({ limits, stats }) {
  return Boolean(limits?.stored_bytes) && Number(stats.bytes) >= Number(limits.stored_bytes);
}
