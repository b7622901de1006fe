// The two layouts that most pages share: one resource with a header, and a paged list whose rows can expand.
import { ApiError, call, etagOf, send } from "../core/api.js";
import { childController } from "../core/connection.js";
import { h, stateful, uniqueID, update } from "../core/dom.js";
import { rememberQuery } from "../core/router.js";
import { missingNodesNotice, pageHeader } from "./basics.js";
import { pager, table } from "./table.js";
import { view } from "./view.js";

/** @typedef {import("../core/dom.js").Child} Child */
/** @typedef {import("../core/api.js").Request} Request */

/**
 * Returns a function for use in a view's `render`. It calls `create` only if the previous result is no longer on the
 * page, so the content keeps its state and its requests while the view around it is refreshed.
 * @param {AbortSignal} signal
 * @returns {(create: (signal: AbortSignal) => Child) => HTMLElement}
 */
export function retained(signal) {
  let key = "";
  let node = h("div");
  let lifetime = new AbortController();
  return create => {
    if (node.isConnected) return stateful(key, h("div"));
    key = uniqueID();
    lifetime.abort();
    lifetime = childController(signal);
    node = stateful(key, h("div", { class: "stack" }, create(lifetime.signal)));
    return node;
  };
}

/**
 * A page about one resource. The title stays while the resource is loading or missing.
 * @template Data
 * @param {{route: import("../core/router.js").Route, parent?: {title: string, href: string}, request: Request,
 *   header: (data: Data, etag: string) => {badges?: Child, description?: Child, actions?: Child},
 *   render: (data: Data, etag: string) => Child}} options
 */
export function resourcePage({ route, parent, request, header, render }) {
  const title = { title: route.name, parent };
  const top = h("div", null, pageHeader(title));
  const content = view({
    signal: route.signal,
    load: signal =>
      send(request, signal).catch(error => {
        if (error instanceof ApiError && !error.isTransient) update(top, pageHeader(title));
        throw error;
      }),
    render({ data, headers }) {
      const etag = etagOf(headers);
      update(top, pageHeader({ ...title, ...header(data, etag) }));
      return render(data, etag);
    },
  });
  return { nodes: [top, content.node], refresh: content.refresh, redraw: content.redraw };
}

/**
 * @template Row
 * @typedef {object} ListOptions
 * @property {AbortSignal} signal
 * @property {string} label
 * @property {(signal: AbortSignal) => Promise<{items: Row[], next_page_token: string, missing_nodes?: any[], summary?:
 *   Child}>} load
 * @property {(import("./table.js").Column<Row> | false)[]} columns
 * @property {(row: Row) => string} key
 * @property {(hasNext: boolean) => Child} empty
 * @property {number} [everyMs] As for `view`.
 * @property {(row: Row, signal: AbortSignal) => Child} [details] The content of an expanded row.
 */

/**
 * A table that keeps itself current. The expanded row is in the URL as `open`. Updates stop while a row is expanded,
 * because new rows would push it off the page.
 * @template Row
 * @param {ListOptions<Row>} options
 */
export function listView({ signal, label, load, columns, key, empty, details, everyMs }) {
  let openKey = new URLSearchParams(location.search).get("open");
  let retain = retained(signal);
  /** @type {Awaited<ReturnType<typeof load>> | null} */
  let page = null;
  /** @param {Row} row */
  const isOpen = row => key(row) === openKey;
  /** @type {import("./table.js").Expansion<Row> | undefined} */
  const expand = details && {
    isOpen,
    label: row => `Details of ${key(row)}`,
    render: row => retain(lifetime => details(row, lifetime)),
    toggle(row) {
      openKey = isOpen(row) ? null : key(row);
      retain = retained(signal);
      rememberQuery({ open: openKey });
      content.redraw();
    },
  };
  const content = view({
    signal,
    everyMs,
    load: async attempt => (page = page?.items.some(isOpen) ? page : await load(attempt)),
    render: ({ items, next_page_token: next, missing_nodes: missing, summary }) => [
      missingNodesNotice(missing),
      items.length ? table({ label, columns, rows: items, key, expand }) : empty(Boolean(next)),
      pager(next, everyMs !== 0 && items.some(isOpen) ? "Updates are paused while a row is expanded." : summary),
    ],
  });
  return {
    node: content.node,
    refresh() {
      page = null;
      return content.refresh();
    },
  };
}

/**
 * The request for the page of a list that the URL selects.
 * @param {string} path
 * @param {import("../core/api.js").Query} [query]
 * @returns {Request}
 */
export function pageRequest(path, query) {
  return {
    path,
    query: { ...query, page_size: 50, page_token: new URLSearchParams(location.search).get("page_token") },
  };
}

/**
 * Reads all pages of a list that is known to be short.
 * @param {string} path
 * @param {AbortSignal} [signal]
 * @returns {Promise<any[]>}
 */
export async function allItems(path, signal) {
  const items = [];
  let token = "";
  do {
    const page = await call({ path, query: { page_size: 1000, page_token: token } }, signal);
    items.push(...page.items);
    token = page.next_page_token;
  } while (token);
  return items;
}
