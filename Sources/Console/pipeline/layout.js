// Places a connected graph so that no edge passes behind a box. Records flow from left to right, or downwards on a phone.

/** @typedef {import("./graph.js").Vertex} Vertex */
/**
 * @typedef {object} Slot The place of a box, or of an edge that crosses a column.
 * @property {number} x The left side.
 * @property {number} y The centre.
 * @property {number} height Including the space around it.
 * @property {Slot[]} before
 * @property {Slot[]} after
 */

const BOX = { width: 160, height: 72 };
const COLUMN_GAP = 40;
const ROW_GAP = 14;
const MARGIN = 4;
const LANE_GAP = 12;

/**
 * Sorts the vertices so that only an edge that closes a cycle leads to an earlier one.
 * @param {Vertex[]} vertices
 */
function inFlowOrder(vertices) {
  const unvisited = new Set(vertices);
  /** @type {Vertex[]} */
  const order = [];
  /** @param {Vertex} vertex */
  function visit(vertex) {
    if (!unvisited.delete(vertex)) return;
    vertex.outputs.forEach(visit);
    order.unshift(vertex);
  }
  [...vertices.filter(({ inputs }) => inputs.size === 0), ...vertices].forEach(visit);
  return order;
}

/**
 * Returns the column of each vertex. Only an edge that closes a cycle leads to the left.
 * @param {Vertex[]} vertices
 */
function assignColumns(vertices) {
  const order = inFlowOrder(vertices);
  /** @type {Map<Vertex, number>} */
  const columns = new Map();
  const known = (/** @type {Set<Vertex>} */ others) => [...others].flatMap(other => columns.get(other) ?? []);
  for (const vertex of order) columns.set(vertex, Math.max(-1, ...known(vertex.inputs)) + 1);
  for (const vertex of order) {
    const next = known(vertex.outputs);
    if (known(vertex.inputs).length === 0 && next.length > 0) columns.set(vertex, Math.min(...next) - 1);
  }
  return columns;
}

/**
 * Moves the slots of a column towards their neighbours on one side, without overlap.
 * @param {Slot[]} column
 * @param {"before" | "after"} side
 */
function align(column, side) {
  const mean = (/** @type {Slot[]} */ slots) => slots.reduce((sum, { y }) => sum + y, 0) / slots.length;
  for (const slot of column) if (slot[side].length > 0) slot.y = mean(slot[side]);
  column.sort((a, b) => a.y - b.y);
  const centre = mean(column);
  let bottom = -Infinity;
  for (const slot of column) {
    slot.y = Math.max(slot.y, bottom + slot.height / 2);
    bottom = slot.y + slot.height / 2;
  }
  const shift = mean(column) - centre;
  for (const slot of column) slot.y -= shift;
}

/**
 * Returns the SVG path through some slots, with an arrowhead.
 * @param {Slot[]} slots From left to right.
 * @param {boolean} isBackward Such an edge is drawn lower, so that it does not cover the opposite edge.
 */
function edgePath(slots, isBackward) {
  const y = (/** @type {Slot} */ slot) => slot.y + (isBackward && slot.height > BOX.height ? 16 : 0);
  const curves = slots.slice(1).map((slot, index) => {
    const middle = slot.x - COLUMN_GAP / 2 - 3;
    return `H${slot.x - COLUMN_GAP}C${middle},${y(slots[index])} ${middle},${y(slot)} ${slot.x - 6},${y(slot)}h5`;
  });
  const start = `M${slots[0].x + BOX.width},${y(slots[0])}`;
  return start + curves.join("") + (isBackward ? `${start}m5,-4l-4,4l4,4` : "m-4,-4l4,4l-4,4");
}

/** @param {Vertex[]} vertices */
export function layOut(vertices) {
  const columnOf = assignColumns(vertices);
  /** @type {Slot[][]} */
  const columns = [];
  /** @param {number} column @param {number} height */
  function addSlot(column, height) {
    /** @type {Slot} */
    const slot = { x: MARGIN + column * (BOX.width + COLUMN_GAP), y: 0, height, before: [], after: [] };
    (columns[column] ??= []).push(slot);
    return slot;
  }
  const boxes = vertices.map(vertex => {
    const column = columnOf.get(vertex) ?? 0;
    return { vertex, column, slot: addSlot(column, BOX.height + ROW_GAP) };
  });
  const edges = [];
  for (const from of boxes) {
    for (const to of boxes.filter(box => box !== from && from.vertex.outputs.has(box.vertex))) {
      const [left, right] = from.column < to.column ? [from, to] : [to, from];
      const slots = [left.slot];
      for (let column = left.column + 1; column <= right.column; column += 1) {
        const [last, next] = [slots[slots.length - 1], column < right.column ? addSlot(column, ROW_GAP) : right.slot];
        last.after.push(next);
        next.before.push(last);
        slots.push(next);
      }
      edges.push({ from: from.vertex, to: to.vertex, slots, isBackward: left === to });
    }
  }
  columns.forEach(column => align(column, "before"));
  columns.slice().reverse().forEach(column => align(column, "after"));
  columns.forEach(column => align(column, "before"));
  const all = columns.flat();
  const top = all.reduce((least, { y, height }) => Math.min(least, y - height / 2), Infinity);
  for (const slot of all) slot.y = Math.round(slot.y - top);
  return {
    width: columns.length * (BOX.width + COLUMN_GAP) - COLUMN_GAP + 2 * MARGIN,
    height: all.reduce((most, { y, height }) => Math.max(most, y + height / 2), 0),
    boxes: boxes.map(({ vertex, slot }) => ({ vertex, x: slot.x, y: slot.y - BOX.height / 2, ...BOX })),
    edges: edges.map(({ from, to, slots, isBackward }) => ({ from, to, path: edgePath(slots, isBackward) })),
  };
}

/**
 * Stacks the boxes in one column, so that every graph fits into `width`. The edges from each box share a vertical lane to
 * the left of the column. They leave the lower half of a box and enter the upper half.
 * @param {Vertex[]} vertices
 * @param {number} width
 * @returns {ReturnType<typeof layOut>}
 */
export function layOutVertically(vertices, width) {
  const order = inFlowOrder(vertices);
  const top = (/** @type {Vertex} */ vertex) => order.indexOf(vertex) * (BOX.height + ROW_GAP);
  const entry = (/** @type {Vertex} */ vertex) => top(vertex) + BOX.height / 3;
  const exit = (/** @type {Vertex} */ vertex) => top(vertex) + (2 * BOX.height) / 3;
  const bundles = order.flatMap(from => {
    const targets = order.filter(to => to !== from && from.outputs.has(to));
    const ends = [exit(from), ...targets.map(entry)];
    return targets.length > 0 ? [{ from, targets, start: Math.min(...ends), end: Math.max(...ends), lane: 0 }] : [];
  });
  // Short bundles get the lanes next to the boxes, which avoids most crossings.
  bundles.sort((a, b) => a.end - a.start - (b.end - b.start));
  for (const bundle of bundles) {
    const taken = bundles.filter(({ start, end }) => start <= bundle.end && bundle.start <= end).map(({ lane }) => lane);
    while (taken.includes(bundle.lane)) bundle.lane += 1;
  }
  const lanes = Math.max(1, ...bundles.map(({ lane }) => lane));
  const gap = Math.min(LANE_GAP, width / 3 / lanes);
  const x = Math.round(lanes * gap) + 2 * MARGIN;
  return {
    width,
    height: order.length * (BOX.height + ROW_GAP) - ROW_GAP,
    boxes: order.map(vertex => ({ vertex, x, y: top(vertex), width: width - x, height: BOX.height })),
    edges: bundles.flatMap(({ from, targets, lane }) =>
      targets.map(to => ({
        from,
        to,
        path: `M${x},${exit(from)}H${x - MARGIN - lane * gap}V${entry(to)}H${x - 1}m-4,-4l4,4l-4,4`,
      })),
    ),
  };
}
