// The list of streams. With a name in the URL, loads the page of that stream instead.
import { call } from "../core/api.js";
import { imported } from "../core/connection.js";
import { h } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { href, navigate, rememberQuery, withQuery } from "../core/router.js";
import { can } from "../core/session.js";
import { canOpen } from "../core/shell.js";
import { createButton, noStreamsState, refreshIntervalMs, streamTable } from "../streams/stream-table.js";
import { button, emptyState, missingNodesNotice, pageHeader } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { pager, searchBox } from "../ui/table.js";
import { view } from "../ui/view.js";

const PAGE_SIZE = 50;

async function askForPrefix() {
  (await imported(import("../streams/lifecycle.js"))).choosePrefix(follow => navigate(href("streams", "", { follow })));
}

/** @param {string} prefix @param {AbortSignal} signal */
async function followPage(prefix, signal) {
  const { prefixFeed } = await imported(import("../streams/lifecycle.js"));
  const parent = { title: "Streams", href: href("streams") };
  return [pageHeader({ title: `Following ${prefix}*`, parent }), prefixFeed(prefix, signal)];
}

/** @param {import("../core/router.js").Route} route */
export default async function streamsPage(route) {
  if (route.name) return (await imported(import("../streams/stream-page.js"))).streamPage(route);
  const { query, signal } = route;
  if (query.has("follow")) return followPage(query.get("follow") ?? "", signal);
  const sortBy = query.get("sort") ?? "name";
  const descending = (query.get("order") ?? (sortBy === "name" ? "asc" : "desc")) === "desc";
  const request = () => ({
    path: "/v1/streams",
    query: {
      stats: true,
      search: query.get("search"),
      sort: query.get("sort"),
      order: query.get("order"),
      page_size: PAGE_SIZE,
      page_token: query.get("page_token"),
    },
  });
  /** @param {string} by */
  const changeSort = by =>
    navigate(withQuery({ sort: by, order: by === sortBy ? (descending ? "asc" : "desc") : null, page_token: null }));
  /** @param {string} text */
  const search = text => {
    query.set("search", text);
    query.delete("page_token");
    rememberQuery({ search: text, page_token: null });
    list.refresh();
  };

  /** @type {Set<string>} */
  const views = new Set();
  let streamCount = 0;
  const list = view({
    signal,
    everyMs: () => refreshIntervalMs(streamCount),
    load: loading => call(request(), loading),
    /**
     * @param {{items: import("../streams/stream-table.js").Stream[], total: number, next_page_token: string,
     *   missing_nodes?: any[]}} page
     * @returns {import("../core/dom.js").Child}
     */
    render({ items, total, next_page_token: nextToken, missing_nodes: missing }) {
      streamCount = Math.max(streamCount, total);
      if (total === 0 && !query.get("search")) return noStreamsState();
      if (items.length === 0) {
        return emptyState(
          "No streams match",
          total ? "This page is past the end of the list." : `No stream's name contains “${query.get("search")}”.`,
          button("Show all streams", href("streams")),
        );
      }
      return [
        missingNodesNotice(missing),
        streamTable(items, { sort: { by: sortBy, descending, change: changeSort }, onChange: list.refresh, views }),
        pager(
          nextToken,
          items.length < total ? `${count(items.length)} of ${plural(total, "stream")}` : plural(total, "stream"),
        ),
      ];
    },
  });
  // A stream does not say whether it belongs to a view. The list also works without that information.
  if (canOpen("views"))
    call({ path: "/v1/views", query: { page_size: 1000 }, isBackground: true }, signal).then(
      ({ items }) => {
        for (const { name } of items) views.add(name);
        list.redraw();
      },
      () => {},
    );
  return [
    pageHeader({
      title: "Streams",
      actions: [can("streams:read") && button("Follow a prefix", askForPrefix), can("streams:manage") && createButton()],
    }),
    h("div", { class: "toolbar" }, searchBox("Search streams", query.get("search") ?? "", search), curlButton(request)),
    list.node,
  ];
}
