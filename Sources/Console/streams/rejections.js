// The tab that lists the recently rejected appends of a stream.
import { ApiError, call, path } from "../core/api.js";
import { h } from "../core/dom.js";
import { ago, count } from "../core/format.js";
import { emptyState, missingNodesNotice } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { table } from "../ui/table.js";
import { view } from "../ui/view.js";

/**
 * @typedef {{time: string, count: number, status: number, code: string, detail: string, token: string | null,
 *   user_agent: string | null, address: string | null}} Rejection
 */

/** @param {string} name @param {AbortSignal} signal */
export function rejectionsTab(name, signal) {
  const request = { path: path`/v1/streams/${name}/rejections` };
  const list = view({
    signal,
    // The page itself reports that the stream does not exist.
    load: loading =>
      call(request, loading).catch(error => {
        if (error instanceof ApiError && error.status === 404) return { items: [] };
        throw error;
      }),
    render: ({ items, missing_nodes: missing }) => [
      missingNodesNotice(missing),
      items.length > 0
        ? rejectionTable(items)
        : emptyState("No rejected appends", "Requests with a missing or unknown token are not listed."),
    ],
  });
  const description = "Rejected appends of the last day or since the server started, by cause and sender.";
  return [
    h("div", { class: "toolbar" }, h("p", { class: "muted" }, description), curlButton(request, { small: true })),
    list.node,
  ];
}

/** @param {Rejection[]} rows */
function rejectionTable(rows) {
  /** @param {string | null} text */
  const secondLine = text => text && h("div", { class: "muted small" }, text);
  return table({
    label: "Rejected appends",
    rows,
    key: item => JSON.stringify([item.code, item.token, item.user_agent]),
    columns: [
      { title: "Last", cell: item => ago(item.time) },
      { title: "Count", numeric: true, cell: item => count(item.count) },
      {
        title: "Cause",
        grow: true,
        wrap: true,
        cell: item => [h("code", null, `${item.status} ${item.code}`), secondLine(item.detail)],
      },
      { title: "Token", cell: item => h("div", { class: "clipped", title: item.token }, item.token ?? "–") },
      { title: "User agent", wrap: true, cell: item => [item.user_agent ?? "–", secondLine(item.address)] },
    ],
  });
}
