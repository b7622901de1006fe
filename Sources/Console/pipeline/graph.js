// Builds the graph of all loaded resources, and chooses the part that is small enough to read.
import { referenceKey } from "../ui/related.js";
import { linksOf } from "./links.js";

/**
 * @typedef {object} Vertex A resource. A view and its stream of changes are one vertex.
 * @property {string} type
 * @property {string} name
 * @property {Record<string, any>} [resource] Absent if only another resource or a problem names it.
 * @property {string} [absence] The reason why `resource` is absent, if known.
 * @property {number | null} rate Records per second, if known.
 * @property {import("../ui/problems.js").Problem[]} problems
 * @property {Set<Vertex>} inputs
 * @property {Set<Vertex>} outputs
 */

const VERTICES_MAX = 80;
/** The number of further neighbours that one vertex brings into the picture. */
const FAN_MAX = 10;
const UNCONNECTED_MAX = 10;
const SEVERITY_WEIGHTS = { critical: 8, warning: 4 };

/**
 * Returns the vertices by `referenceKey`. A view also has the key of its stream.
 * @param {{type: string, items: Record<string, any>[]}[]} lists
 * @param {import("../ui/problems.js").Problem[]} problems
 */
export function buildGraph(lists, problems) {
  /** @type {Map<string, Vertex>} */
  const graph = new Map();
  /** @param {string} type @param {string} name */
  function vertexOf(type, name) {
    const key = referenceKey({ type, name });
    /** @type {Vertex} */
    const vertex = graph.get(key) ?? { type, name, rate: null, problems: [], inputs: new Set(), outputs: new Set() };
    graph.set(key, vertex);
    return vertex;
  }
  /** @param {Vertex} from @param {Vertex} to */
  function connect(from, to) {
    from.outputs.add(to);
    to.inputs.add(from);
  }
  for (const { name } of lists.find(({ type }) => type === "view")?.items ?? []) {
    graph.set(referenceKey({ type: "stream", name }), vertexOf("view", name));
  }
  for (const { type, items } of lists) {
    for (const resource of items) {
      const vertex = vertexOf(type, resource.name);
      if (type === "stream") vertex.rate = resource.stats.records_per_second;
      if (vertex.type !== type) continue;
      vertex.resource = resource;
      const { inputs, outputs, deadLetters } = linksOf(type, resource);
      for (const name of inputs) connect(vertexOf("stream", name), vertex);
      for (const name of [...outputs, ...deadLetters]) connect(vertex, vertexOf("stream", name));
    }
  }
  for (const problem of problems) {
    const { type, name } = problem.resource;
    if (lists.some(list => list.type === type)) vertexOf(type, name).problems.push(problem);
  }
  return graph;
}

/** @param {Vertex} vertex */
export const adjacent = ({ inputs, outputs }) => [...new Set([...inputs, ...outputs])];

/**
 * Returns `start` and everything that repeating `step` leads to.
 * @param {Vertex[]} start
 * @param {(vertex: Vertex) => Iterable<Vertex>} step
 */
function reachable(start, step) {
  const found = new Set(start);
  for (const vertex of found) for (const next of step(vertex)) found.add(next);
  return [...found];
}

/**
 * Orders problems first, and then active and connected resources. Exact rates would reorder them at every refresh.
 * @param {Vertex} a
 * @param {Vertex} b
 */
function byImportance(a, b) {
  const [first, second] = [a, b].map(
    ({ problems, rate, outputs }) => (SEVERITY_WEIGHTS[problems[0]?.severity] ?? 0) + (rate ? 2 : 0) + (outputs.size ? 1 : 0),
  );
  return second - first || (a.name < b.name ? -1 : 1);
}

/**
 * Chooses among `matches` and everything upstream and downstream of them.
 * @param {Vertex[]} matches
 * @param {string} exactName A resource with this name is chosen first.
 * @returns {{groups: Vertex[][], unconnected: Vertex[], total: number}} Each group is connected. `total` includes the
 *   vertices that were left out.
 */
export function choose(matches, exactName) {
  const related = new Set([...reachable(matches, one => one.inputs), ...reachable(matches, one => one.outputs)]);
  const isExact = (/** @type {Vertex} */ vertex) => Number(vertex.name === exactName);
  const seeds = [...matches].sort((a, b) => isExact(b) - isExact(a) || byImportance(a, b));
  /** @type {Set<Vertex>} */
  const chosen = new Set();
  /** @param {Vertex[]} candidates */
  function take(candidates) {
    const room = Math.min(FAN_MAX, VERTICES_MAX - chosen.size);
    const taken = candidates.filter(one => related.has(one) && !chosen.has(one)).sort(byImportance).slice(0, room);
    for (const vertex of taken) chosen.add(vertex);
    return taken;
  }
  for (const seed of seeds) {
    // A healthy resource next to a chosen one is either chosen already or was left out by `FAN_MAX`.
    const isWanted = seed.problems.length > 0 || !adjacent(seed).some(one => chosen.has(one));
    if (isWanted && adjacent(seed).length > 0) reachable(take([seed]), one => take(adjacent(one)));
  }
  const groups = [];
  for (const vertex of chosen) {
    const group = reachable([vertex], one => adjacent(one).filter(next => chosen.has(next)));
    for (const member of group) chosen.delete(member);
    groups.push(group.sort((a, b) => (referenceKey(a) < referenceKey(b) ? -1 : 1)));
  }
  const unconnected = seeds.filter(seed => adjacent(seed).length === 0).slice(0, UNCONNECTED_MAX);
  return { groups, unconnected, total: related.size };
}
