// The pipeline page: a live graph of how records flow between resources, and their problems.
import { h } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { href, rememberQuery } from "../core/router.js";
import { loadStyle } from "../core/styles.js";
import { box, drawing } from "../pipeline/drawing.js";
import { buildGraph, choose } from "../pipeline/graph.js";
import { RESOURCES_MAX, loadPipeline, loadUnlistedStreams } from "../pipeline/load.js";
import { noStreamsState, refreshIntervalMs } from "../streams/stream-table.js";
import { button, emptyState, missingNodesNotice, notice, pageHeader, section } from "../ui/basics.js";
import { problemList } from "../ui/problem-list.js";
import { RESOURCE_TYPES, referenceKey } from "../ui/related.js";
import { searchBox } from "../ui/table.js";
import { ratePerSecond } from "../ui/trend.js";
import { view } from "../ui/view.js";

/** @typedef {import("../pipeline/graph.js").Vertex} Vertex */
/** @typedef {Awaited<ReturnType<typeof loadPipeline>> & {graph: Map<string, Vertex>}} Snapshot */

/**
 * Sets the rates of queries, views and connectors, which report only counters.
 * @param {Snapshot} current
 * @param {Snapshot} previous
 */
function deriveRates(current, previous) {
  const counter = (/** @type {Vertex | undefined} */ one) => one?.resource?.records_out ?? one?.resource?.records;
  for (const [key, vertex] of current.graph) {
    vertex.rate ??= ratePerSecond(counter(previous.graph.get(key)), counter(vertex), current.timeMs - previous.timeMs);
  }
}

/** @param {Snapshot} snapshot @param {string} search @param {string | null} type */
function matching({ graph }, search, type) {
  const focus = type && graph.get(referenceKey({ type, name: search }));
  return [...new Set(graph.values())].filter(vertex =>
    type ? vertex === focus : vertex.name.toLowerCase().includes(search.toLowerCase()),
  );
}

/** @param {Snapshot} snapshot */
function notices({ lists, problems }) {
  const partial = lists.filter(({ type, isPartial }) => isPartial && type !== "stream");
  const names = partial.map(({ type }) => RESOURCE_TYPES[type]?.page).join(" and ");
  return [
    missingNodesNotice([...problems.missing_nodes, ...lists.flatMap(({ missing }) => missing)]),
    names &&
      notice(
        "info",
        `The graph covers the first ${count(RESOURCES_MAX)} ${names}. To add others, search for the start of their name.`,
      ),
  ];
}

/** @param {Snapshot} snapshot @param {string} search @param {string | null} type @param {() => unknown} refresh */
function render(snapshot, search, type, refresh) {
  const { graph, lists } = snapshot;
  if (graph.size === 0) return [notices(snapshot), noStreamsState()];
  const matches = matching(snapshot, search, type);
  const showAll = search && button("Show everything", href("pipeline"), { small: true });
  if (matches.length === 0) return [notices(snapshot), emptyState("No resources match", "Try another name.", showAll)];
  const { groups, unconnected, total } = choose(matches, search);
  const shown = [...groups.flat(), ...unconnected];
  const marked = new Set(search ? matches : []);
  const problems = snapshot.problems.items.filter(problem => shown.some(vertex => vertex.problems.includes(problem)));
  // A full disk or a failed node affects the whole pipeline, but has no box in it.
  const serverProblems = snapshot.problems.items.filter(({ resource }) => !lists.some(list => list.type === resource.type));
  const bound = lists.some(({ isPartial }) => isPartial) ? "at least " : "";
  const known = search ? total : Math.max(total, lists[0].total);
  const summary =
    shown.length < known
      ? `Showing ${count(shown.length)} of ${bound}${plural(known, "resource")}. Search to see the others.`
      : plural(shown.length, "resource");
  return [
    notices(snapshot),
    serverProblems.length > 0 && problemList(serverProblems, refresh),
    groups.length > 0 &&
      h(
        "div",
        { class: "graph card", role: "group", "aria-label": "Graph", tabindex: 0 },
        groups.map(group => drawing(group, marked)),
      ),
    h(
      "div",
      { class: "pager muted small" },
      h("div", { class: "row" }, h("span", null, summary), showAll),
      groups.length > 0 && h("span", null, "Blue lines start at an active resource. Dashed lines carry dead letters."),
    ),
    problems.length > 0 && section({ title: "Problems" }, problemList(problems, refresh)),
    unconnected.length > 0 &&
      section(
        { title: "Without connected resources" },
        h(
          "div",
          { class: "unconnected" },
          unconnected.map(vertex => box(vertex, marked)),
        ),
      ),
  ];
}

/** @param {import("../core/router.js").Route} route */
export default async function pipelinePage({ query, signal }) {
  await loadStyle("pipeline/pipeline.css");
  let [search, type] = [query.get("name") ?? "", query.get("type")];
  /** @type {Snapshot | undefined} */
  let latest;
  const content = view({
    signal,
    // The status of a loaded resource costs the server much more than a stream that it only sorts.
    everyMs: () => refreshIntervalMs(latest ? latest.lists[0].total + 10 * latest.graph.size : 0),
    async load(loading) {
      const loaded = await loadPipeline(search, loading);
      const snapshot = { ...loaded, graph: buildGraph(loaded.lists, loaded.problems.items) };
      await loadUnlistedStreams(choose(matching(snapshot, search, type), search).groups.flat(), loading);
      if (latest) deriveRates(snapshot, latest);
      return (latest = snapshot);
    },
    /** @returns {import("../core/dom.js").Child} */
    render: snapshot => render(snapshot, search, type, content.refresh),
  });
  addEventListener("resize", content.redraw, { signal });
  /** @param {string} text */
  function find(text) {
    [search, type] = [text, null];
    rememberQuery({ name: search, type });
    return latest?.lists.every(({ isPartial }) => !isPartial) ? content.redraw() : content.refresh();
  }
  return [pageHeader({ title: "Pipeline", actions: searchBox("Search resources", search, find) }), content.node];
}
