// Draws resources as boxes with their rate, lag and state, and the edges between them.
import { h, svg } from "../core/dom.js";
import { compact, count } from "../core/format.js";
import { isFull } from "../streams/stream-table.js";
import { icon } from "../ui/icon.js";
import { referenceKey, resourceHref, typeIcon, typeTitle } from "../ui/related.js";
import { adjacent } from "./graph.js";
import { layOut, layOutVertically } from "./layout.js";
import { deadLetterStreamOf } from "./links.js";

/** @typedef {import("./graph.js").Vertex} Vertex */

/** The width of the padding and borders on both sides of the graph on a phone. */
const PHONE_FRAME = 58;

/**
 * The states in which a resource processes no records.
 * @type {Record<string, string | undefined>}
 */
const STOPPED = {
  created: "Starting",
  starting: "Starting",
  checking: "Checking",
  paused: "Paused",
  failed: "Failed",
  backoff: "Retrying",
  disabled: "Disabled",
  completed: "Completed",
  stream_replaced: "Stream deleted",
  unknown: "Unknown",
};

/** @param {Vertex} vertex */
function figures({ type, resource, rate, absence }) {
  if (!resource) return absence ?? "Status unknown";
  const stopped = resource.closed ? "Closed" : isFull(resource) ? "Full" : STOPPED[resource.state];
  const lag = resource.lag ?? resource.stats?.backlog?.records;
  const parts = [
    stopped ?? (rate !== null && `${compact(rate)}/s`),
    lag && `Lag ${compact(lag)}`,
    type === "stream" && `${resource.stats.complete ? "" : "≥ "}${compact(resource.stats.records)} stored`,
    resource.scheme && `Sender: ${resource.scheme}`,
  ];
  return parts.filter(Boolean).join(" · ");
}

/** @param {Vertex} vertex @param {Set<Vertex>} marked @param {Vertex[]} shown */
export function box(vertex, marked, shown = []) {
  const { type, name, resource, problems, outputs } = vertex;
  const tone = problems[0]?.severity === "critical" ? "bad" : problems.length > 0 || isFull(resource ?? {}) ? "warn" : "";
  const omitted = adjacent(vertex).filter(other => !shown.includes(other)).length;
  const targets = shown.filter(other => outputs.has(other)).map(referenceKey);
  // Screen readers cannot see the edges, so the description names them.
  const description = [
    name,
    ...problems.map(({ message }) => message),
    targets.length > 0 && `Feeds ${targets.join(", ")}.`,
    omitted > 0 && `Neighbours that are not shown: ${count(omitted)}.`,
  ];
  const url = resourceHref(vertex);
  return h(
    url ? "a" : "div",
    {
      key: referenceKey(vertex),
      class: `vertex is-${type} ${tone}${marked.has(vertex) ? " marked" : ""}`,
      href: url,
      title: description.filter(Boolean).join("\n"),
    },
    h(
      "span",
      { class: "vertex-type" },
      typeIcon(vertex),
      h("span", null, resource?.delivery?.type === "webhook" ? "Webhook" : typeTitle(vertex)),
      omitted > 0 && `+${compact(omitted)}`,
      tone && h("b", { role: "img", "aria-label": "with a problem" }, icon("warning")),
    ),
    h("strong", { class: "truncate" }, name),
    h("span", { class: "truncate" }, figures(vertex)),
  );
}

/** @param {Vertex} from @param {Vertex} to */
function edgeClass(from, to) {
  if (deadLetterStreamOf(from.resource) === to.name) return "edge dead-letter";
  return from.rate && !STOPPED[to.resource?.state] ? "edge active" : "edge";
}

/** @param {Vertex[]} group @param {Set<Vertex>} marked */
export function drawing(group, marked) {
  const { width, height, boxes, edges } = matchMedia("(max-width: 52rem)").matches
    ? layOutVertically(group, document.documentElement.clientWidth - PHONE_FRAME)
    : layOut(group);
  return svg(
    "svg",
    { key: referenceKey(group[0]), width, height },
    edges.map(({ from, to, path }) => svg("path", { class: edgeClass(from, to), d: path })),
    boxes
      .sort((a, b) => a.x - b.x || a.y - b.y)
      .map(({ vertex, ...place }) =>
        svg("foreignObject", { key: referenceKey(vertex), ...place }, box(vertex, marked, group)),
      ),
  );
}
