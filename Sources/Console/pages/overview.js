// The overview: current problems first, then throughput, storage and the busiest streams.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, compact, count, plural } from "../core/format.js";
import { loadProblems } from "../core/problems.js";
import { href } from "../core/router.js";
import { can } from "../core/session.js";
import { canOpen } from "../core/shell.js";
import { noStreamsState, refreshIntervalMs, streamTable } from "../streams/stream-table.js";
import { button, missingNodesNotice, notice, pageHeader, section, segments } from "../ui/basics.js";
import { chart } from "../ui/chart.js";
import { curlButton } from "../ui/copy.js";
import { problemList } from "../ui/problem-list.js";
import { view } from "../ui/view.js";

/** @typedef {import("../ui/problems.js").Problem} Problem */

const PROBLEMS_SHOWN_AT_FIRST = 5;

/** @param {import("../core/router.js").Route} route */
export default function overviewPage({ query, signal }) {
  return [
    pageHeader({ title: "Overview" }),
    problems(signal),
    (can("metrics:read") || can("cluster:admin")) && charts(query.get("window") ?? "15m", signal),
    canOpen("streams") && streams(signal),
  ];
}

/** @param {AbortSignal} signal */
function problems(signal) {
  const request = { path: "/v1/problems" };
  let showsAll = false;
  const toggle = () => {
    showsAll = !showsAll;
    list.redraw();
  };
  const list = view({
    signal,
    load: loadProblems,
    /**
     * @param {{items: Problem[], total: number, missing_nodes: any[]}} found
     * @returns {import("../core/dom.js").Child}
     */
    render({ items, total, missing_nodes: missing }) {
      const scope = can("admin") ? "" : " in the resources that your token can access";
      return [
        missingNodesNotice(missing),
        total === 0 && missing.length === 0 && notice("good", `No problems found${scope}.`),
        total > 0 && problemList(showsAll ? items : items.slice(0, PROBLEMS_SHOWN_AT_FIRST), list.refresh),
        total > PROBLEMS_SHOWN_AT_FIRST &&
          h(
            "div",
            { class: "pager" },
            h(
              "span",
              { class: "muted" },
              `Showing ${count(showsAll ? items.length : PROBLEMS_SHOWN_AT_FIRST)} of ${plural(total, "problem")}`,
            ),
            button(showsAll ? "Show fewer" : "Show more", toggle, { small: true }),
          ),
      ];
    },
  });
  return section({ title: "Problems", actions: curlButton(request, { small: true }) }, list.node);
}

/** @param {string} period @param {AbortSignal} signal */
function charts(period, signal) {
  const request = { path: "/v1/history", query: { window: period } };
  const content = view({
    signal,
    everyMs: 10_000,
    load: loading => call(request, loading),
    /** @param {{points: Record<string, any>[], missing_nodes: any[]}} history */
    render({ points, missing_nodes: missing }) {
      const times = points.map(point => Date.parse(point.time));
      const series = (/** @type {string} */ title, /** @type {string} */ name) => ({
        title,
        values: points.map(point => Number(point[name])),
      });
      const traffic = (/** @type {string} */ unit) => [
        series("Appended", `appended_${unit}_per_second`),
        series("Read", `read_${unit}_per_second`),
      ];
      const free = points.at(-1)?.free_bytes;
      return [
        missingNodesNotice(missing),
        h(
          "div",
          { class: "charts" },
          chart({ title: "Records per second", times, series: traffic("records"), format: compact }),
          chart({ title: "Bytes per second", times, series: traffic("bytes"), format: bytes, base: 1024 }),
          chart({
            title: "Storage",
            times,
            series: [series("Stored", "stored_bytes")],
            format: bytes,
            base: 1024,
            note: free && `${bytes(free)} free`,
          }),
        ),
        points.some(point => !point.complete) &&
          h("p", { class: "muted small" }, "Some points lack the data of a node, so the real values may be higher."),
      ];
    },
  });
  const periods = segments(
    "Period",
    "window",
    [
      ["5m", "5 min"],
      ["15m", "15 min"],
      ["1h", "1 hour"],
    ],
    period,
  );
  return section(
    { title: "Throughput and storage", actions: [curlButton(request, { small: true }), periods] },
    content.node,
  );
}

/**
 * Lists the busiest streams, or offers to create the first one.
 * @param {AbortSignal} signal
 */
function streams(signal) {
  const request = { path: "/v1/streams", query: { sort: "rate", page_size: 5 } };
  let streamCount = 0;
  return view({
    signal,
    everyMs: () => refreshIntervalMs(streamCount),
    load: loading => call(request, loading),
    /** @param {{items: import("../streams/stream-table.js").Stream[], total: number}} page */
    render({ items, total }) {
      streamCount = total;
      if (total === 0) return h("div", { class: "first-stream" }, noStreamsState());
      const all = button(total === 1 ? "All streams" : `All ${count(total)} streams`, href("streams"), { small: true });
      return section({ title: "Busiest streams", actions: all }, streamTable(items));
    },
  }).node;
}
