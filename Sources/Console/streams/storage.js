// The tab that shows which records of a stream are in object storage, and the progress of its erasures.
import { call, path } from "../core/api.js";
import { h } from "../core/dom.js";
import { ago, bytes, count } from "../core/format.js";
import { can } from "../core/session.js";
import { badge, button, facts, toast } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { confirmDialog } from "../ui/dialog.js";
import { pageRequest } from "../ui/resource.js";
import { pager, table } from "../ui/table.js";
import { view } from "../ui/view.js";

/**
 * @typedef {{available: boolean, enabled: boolean, summary: string, uploaded_records: string, waiting_records: string,
 *   bytes: string, stored_bytes: string, shards: Record<string, string>[]}} TierStatus
 * @typedef {{id: string, state: string, key_count: number, requested_at: string, completed_at: string | null,
 *   waiting_for: string[], warning?: string, copies?: {type: string, name?: string}[]}} Erasure
 */

/** @param {string} name @param {AbortSignal} signal */
export function storageTab(name, signal) {
  /**
   * @param {string} title
   * @param {import("../core/api.js").Request} request
   * @param {(response: any, refresh: () => unknown) => import("../core/dom.js").Child} render
   */
  function section(title, request, render) {
    /** @type {() => unknown} */
    const refresh = () => content.refresh();
    const content = view({ signal, load: loading => call(request, loading), render: data => render(data, refresh) });
    return [h("div", { class: "toolbar" }, h("h2", null, title), curlButton(request, { small: true })), content.node];
  }
  return [
    section("Object storage", { path: path`/v1/streams/${name}/tier` }, tierStatus),
    (can("streams:manage", name) || can("streams:erase", name)) &&
      section("Erasures", pageRequest(path`/v1/streams/${name}/erasures`), (page, refresh) =>
        erasures(name, page, refresh),
      ),
  ];
}

/** @param {TierStatus} status */
function tierStatus(status) {
  if (!status.enabled && status.uploaded_records === "0") {
    const advice = status.available
      ? "To move older ones to the bucket, edit the stream."
      : ["To move older ones to a bucket, start the server with ", h("code", null, "--tier-url"), "."];
    return h("p", { class: "muted" }, "All records are in local storage. ", advice);
  }
  return [
    h("p", null, status.summary),
    h(
      "div",
      { class: "card" },
      facts([
        ["Uploaded records", count(status.uploaded_records)],
        status.enabled && ["Waiting for upload", count(status.waiting_records)],
        ["Size in the bucket", `${bytes(status.stored_bytes)} (${bytes(status.bytes)} before compression)`],
      ]),
    ),
    table({
      label: "Object storage by shard",
      rows: status.shards,
      key: ({ shard }) => String(shard),
      columns: [
        { title: "Shard", cell: ({ shard }) => `Shard ${shard}` },
        { title: "Local from offset", numeric: true, cell: shard => shard.local_from },
        { title: "Uploaded to offset", numeric: true, secondary: true, cell: shard => shard.uploaded_to },
        { title: "Waiting", numeric: true, cell: shard => count(shard.waiting_records) },
        { title: "Size in the bucket", numeric: true, secondary: true, cell: shard => bytes(shard.stored_bytes) },
      ],
    }),
  ];
}

/** @param {string} state */
function erasureBadge(state) {
  if (state === "done") return badge("Done", "good");
  return badge(state === "incomplete" ? "Incomplete" : "Removing", "warn");
}

/** @param {string} stream @param {Erasure} erasure @param {() => unknown} refresh */
function remainingCopies(stream, { id, copies = [] }, refresh) {
  if (copies.length === 0) return "–";
  const names = copies
    .map(({ type, name }) => (type === "other" ? "other resources" : `${type} ${name ?? "(hidden)"}`))
    .join(", ");
  const dismiss = () =>
    confirmDialog({
      title: `Dismiss the copies of the erasure ${id}?`,
      submitLabel: "Dismiss",
      consequences: [`The server stops listing these copies, but does not erase them: ${names}.`],
      request: () => ({ method: "POST", path: path`/v1/streams/${stream}/erasures:dismiss`, query: { erasure: id } }),
      async done() {
        toast("Dismissed the copies.");
        await refresh();
      },
    });
  return [
    `${names} `,
    can("streams:erase", stream) &&
      button("Dismiss", dismiss, { small: true, label: `Dismiss the copies of the erasure ${id}` }),
  ];
}

/** @param {string} name @param {{items: Erasure[], next_page_token: string}} page @param {() => unknown} refresh */
function erasures(name, { items, next_page_token: next }, refresh) {
  if (items.length === 0) return h("p", { class: "muted" }, "No key has been erased from this stream.");
  const reasons = [...new Set(items.flatMap(erasure => erasure.waiting_for))];
  const warnings = [...new Set(items.flatMap(erasure => erasure.warning ?? []))];
  return [
    warnings.length > 0 && h("p", null, warnings.join(" ")),
    reasons.length > 0 && h("p", null, "Erased records are unreadable, but some are still stored. ", reasons.join(" ")),
    table({
      label: "Erasures",
      rows: items,
      key: ({ id }) => id,
      columns: [
        { title: "ID", cell: ({ id }) => id },
        { title: "State", cell: ({ state }) => erasureBadge(state) },
        { title: "Keys", numeric: true, secondary: true, cell: erasure => count(erasure.key_count) },
        { title: "Requested", cell: erasure => ago(erasure.requested_at) },
        { title: "Completed", secondary: true, cell: ({ completed_at: time }) => (time ? ago(time) : "–") },
        { title: "Copies", wrap: true, cell: erasure => remainingCopies(name, erasure, refresh) },
      ],
    }),
    pager(next),
    h("p", { class: "muted" }, "Erased records keep their offsets, and still count towards the records and the size."),
  ];
}
