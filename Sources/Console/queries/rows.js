// The rows of a view or table: a live, sortable copy of a small one, or the pages of a large one.
import { call } from "../core/api.js";
import { childController, poll } from "../core/connection.js";
import { h, replace, update } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { RawJSON, parse, stringify } from "../core/json.js";
import { follow } from "../core/live.js";
import { navigate, rememberQuery, withQuery } from "../core/router.js";
import { badge, emptyState, notice, section } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { downloadButtons } from "../ui/csv-download.js";
import { form } from "../ui/form.js";
import { cut } from "../ui/json-view.js";
import { pageRequest } from "../ui/resource.js";
import { filterFields, filterFrom, warningsNotice } from "../ui/sql.js";
import { pager, table } from "../ui/table.js";
import { errorState, loadingState, view } from "../ui/view.js";
import { VIEW, pathOf } from "./model.js";

/** @typedef {{key: string, cells: Map<string, unknown>}} Row */
/** @typedef {{where: string | null, select: string | null}} Filter */

const LIVE_ROWS_MAX = 5000;
const LIVE_CHARACTERS_MAX = 16_000_000;
const ROWS_SHOWN = 50;
const COLUMNS_SHOWN = 30;
const CELL_LENGTH_MAX = 200;
const REDRAW_MS = 200;
const UPSTREAM_POLL_MS = 10_000;
const UPSTREAM_WAIT_MS = 2000;

/**
 * The states in which a view does not follow its inputs. A view that failed for lack of space continues by itself.
 * @type {Record<string, [import("../ui/basics.js").Tone, string] | undefined>}
 */
const STALE_STATES = {
  paused: ["warn", "is paused"],
  failed: ["bad", "has failed"],
  backoff: ["warn", "is retrying after an error"],
};

/** @param {string} key @param {unknown} value @returns {Row} */
function rowOf(key, value) {
  const isObject = typeof value === "object" && !Array.isArray(value) && !(value instanceof RawJSON);
  return { key, cells: new Map(isObject ? Object.entries(value ?? {}) : [["_value", value]]) };
}

/** @param {unknown} value */
function cell(value) {
  const text = typeof value === "string" ? value : value === undefined ? "" : stringify(value);
  const shown = text.length > CELL_LENGTH_MAX ? `${cut(text, CELL_LENGTH_MAX)}…` : text;
  if (value === null || isNumber(value)) return h("span", { class: value === null ? "muted" : null }, shown);
  return h("div", { class: "clipped", title: shown }, shown);
}

/** @param {unknown} value */
const isNumber = value => typeof value === "number" || value instanceof RawJSON;

/**
 * Orders missing values before numbers, and numbers before everything else.
 * @param {unknown} a
 * @param {unknown} b
 */
function compare(a, b) {
  const [rankA, rankB] = [a, b].map(value => ((value ?? null) === null ? 0 : isNumber(value) ? 1 : 2));
  if (rankA !== rankB) return rankA - rankB;
  return rankA === 1 ? Number(a) - Number(b) : stringify(a).localeCompare(stringify(b));
}

/** @param {Row[]} rows @param {import("../ui/table.js").Sort} [sort] */
function rowTable(rows, sort) {
  if (rows.length === 0) return emptyState("No rows", "Rows appear here as soon as there are any.");
  const names = [...new Set(rows.flatMap(row => [...row.cells.keys()]))];
  /** @type {import("../ui/table.js").Column<Row>[]} */
  const columns = names.slice(0, COLUMNS_SHOWN).map(name => ({
    title: name,
    sort: name,
    numeric: rows.some(row => isNumber(row.cells.get(name))),
    cell: row => cell(row.cells.get(name)),
  }));
  return [
    table({
      label: "Rows",
      columns: [{ title: "Key", cell: row => cell(row.key) }, ...columns],
      rows,
      key: row => row.key,
      sort,
    }),
    names.length > COLUMNS_SHOWN && h("p", { class: "muted" }, `The first ${COLUMNS_SHOWN} of ${names.length} columns`),
  ];
}

/** @param {string} path @param {Filter} filter @param {AbortSignal} signal */
function filterForm(path, filter, signal) {
  const fields = form({
    submitLabel: "Apply",
    body: h("div", { class: "expressions" }, filterFields(filter)),
    async submit(values) {
      const query = filterFrom(values);
      // Reading an arbitrary key checks the expressions without a scan.
      await call({ path: `${path}/-`, query: { ...query, fresh: false } }, signal).catch(error => {
        if (error.problem?.code !== "row_not_found") throw error;
      });
      navigate(withQuery({ ...query, page_token: null }));
    },
  });
  return h("details", { open: Boolean(filter.where || filter.select) }, h("summary", null, "Filter rows"), fields);
}

/** @param {string} path @param {Filter} filter @param {AbortSignal} signal @param {(state: string) => void} showState */
function pagedRows(path, filter, signal, showState) {
  return view({
    signal,
    async load(attempt) {
      const page = await call(pageRequest(path, { ...filter, fresh: false }), attempt);
      showState(page.view_state ?? "running");
      return page;
    },
    render: ({ items, next_page_token: next }) => [
      rowTable(items.map((/** @type {any} */ { key, value }) => rowOf(key, value))),
      pager(next, "There is too much data to follow live, so the page is refreshed every five seconds."),
    ],
  }).node;
}

/**
 * Shows the warnings about a view's input. Only a fresh read reports that a query or view upstream is stopped.
 * @param {string} path
 * @param {AbortSignal} signal
 */
function upstreamNotice(path, signal) {
  const node = h("div", { role: "status", hidden: true });
  poll(signal, UPSTREAM_POLL_MS, async () => {
    // A lagging view would occupy one of the browser's few connections. The page reports lag and errors elsewhere.
    const attempt = childController(signal);
    setTimeout(() => attempt.abort(), UPSTREAM_WAIT_MS);
    let stopped = "";
    let page = await call({ path, query: { page_size: 1 } }, attempt.signal).catch(error => {
      if (error.code === "view_stopped") stopped = error.message;
    });
    if (!page || page.view_state)
      page = await call({ path, query: { fresh: false, page_size: 1 } }, signal).catch(() => null);
    // If the view is running, the one that has stopped is upstream.
    const warnings = [...(stopped && page && !page.view_state ? [stopped] : []), ...(page?.warnings ?? [])];
    node.hidden = warnings.length === 0;
    update(node, warningsNotice(warnings));
  });
  return node;
}

/**
 * The page must also pass each state that it loads to `showState`, because a live connection gets no event for a view
 * that resumed while the connection was closed.
 * @param {{name: string, state_rows?: string | null}} view
 * @param {AbortSignal} signal
 * @param {() => unknown} onStatus Runs when the live connection reports a new state.
 * @param {{isTable?: boolean, isPaged?: boolean}} options The page of a table shows the warnings itself.
 */
export function rowsPanel({ name, state_rows: size }, signal, onStatus, { isTable, isPaged } = {}) {
  const noun = isTable ? "table" : "view";
  const path = pathOf(VIEW, name, "/rows");
  const query = new URLSearchParams(location.search);
  const filter = { where: query.get("where"), select: query.get("select") };
  const request = { path, query: { ...filter, live: "sse" } };
  const status = h("span", { role: "status" });
  const staleness = h("div", { role: "status", hidden: true });
  const content = h("div", { class: "stack" }, loadingState());
  const filterWarnings = h("div", { role: "status", hidden: true });
  /** @type {Set<string>} */
  const warnings = new Set();
  const live = childController(signal);
  /** @type {Map<string, Row & {characters: number}>} */
  const rows = new Map();
  let [characters, isReady, timer] = [0, false, 0];
  const sort = {
    by: query.get("sort") ?? "",
    descending: query.get("order") !== "ascending",
    /** @param {string} by */
    change(by) {
      [sort.by, sort.descending] = [by, by !== sort.by || !sort.descending];
      rememberQuery({ sort: by, order: sort.descending ? null : "ascending" });
      draw();
    },
  };

  /** @param {string} state */
  function showState(state) {
    const stale = STALE_STATES[state];
    staleness.hidden = !stale;
    update(staleness, stale && notice(stale[0], `These rows may be out of date, because the ${noun} ${stale[1]}.`));
  }

  function draw() {
    timer = 0;
    if (!isReady || live.signal.aborted) return;
    const direction = sort.descending ? -1 : 1;
    const sorted = [...rows.values()].sort(
      (a, b) => direction * compare(a.cells.get(sort.by), b.cells.get(sort.by)) || (a.key < b.key ? -1 : 1),
    );
    const summary = rows.size > ROWS_SHOWN && `The first ${count(ROWS_SHOWN)} of ${plural(rows.size, "row")}`;
    update(content, rowTable(sorted.slice(0, ROWS_SHOWN), sort), summary && h("p", { class: "muted" }, summary));
  }

  /** @param {import("../core/dom.js").Child} replacement */
  function stop(replacement) {
    live.abort();
    rows.clear();
    replace(status);
    replace(content, replacement);
  }

  const showPages = () => stop(pagedRows(path, filter, signal, showState));

  /** @param {string} event @param {any} data */
  function onEvent(event, data) {
    if (event === "end") return stop(emptyState(`The ${noun} was deleted`, "It has no rows any more."));
    if (event === "status") {
      showState(data.state);
      onStatus();
      return;
    }
    if (event === "warning") {
      filterWarnings.hidden = false;
      update(filterWarnings, warningsNotice([...warnings.add(data.message)]));
    }
    if (event === "ready") isReady = true;
    if (event === "snapshot") {
      rows.clear();
      [characters, isReady] = [0, false];
    }
    if (event === "record") {
      const text = stringify(data.value);
      characters -= rows.get(data.key)?.characters ?? 0;
      rows.delete(data.key);
      if (text !== "null") {
        rows.set(data.key, { ...rowOf(data.key, parse(text)), characters: text.length });
        characters += text.length;
      }
      if (rows.size > LIVE_ROWS_MAX || characters > LIVE_CHARACTERS_MAX) return showPages();
    }
    if (!timer) timer = setTimeout(draw, event === "ready" ? 0 : REDRAW_MS);
  }

  if (isPaged || (Number(size) > LIVE_ROWS_MAX && !filter.where)) showPages();
  else
    follow(request, live.signal, {
      onEvent,
      onState: state => replace(status, state === "live" ? badge("Live", "good") : badge("Reconnecting", "warn")),
    }).catch(error => live.signal.aborted || stop(errorState(error)));
  const csvExport = {
    request: { path, query: { format: "csv" } },
    fileName: `${name}.csv`,
    command: "millrace views rows --csv",
  };
  // An export has all rows, so it is not offered beside a filter.
  const downloads = filter.where || filter.select ? [] : downloadButtons(csvExport, signal);
  const heading = { title: "Rows", actions: [status, ...downloads, curlButton(request)] };
  const notices = [staleness, !isTable && upstreamNotice(path, signal), filterWarnings];
  return { node: section(heading, filterForm(path, filter, signal), notices, content), showState };
}
