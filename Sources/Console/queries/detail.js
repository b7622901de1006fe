// One query or view: its status, its definition, and the rows of a view.
import { h } from "../core/dom.js";
import { ago, bytes, count, fullTime } from "../core/format.js";
import { stringify } from "../core/json.js";
import { href } from "../core/router.js";
import { can } from "../core/session.js";
import { neighbours, watchUsers } from "../pipeline/neighbours.js";
import { facts, notice, section, stats, withCode } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { watchProblems } from "../ui/problems.js";
import { creatorFact } from "../ui/related.js";
import { resourcePage, retained } from "../ui/resource.js";
import { warningsNotice } from "../ui/sql.js";
import { table } from "../ui/table.js";
import { trendCharts } from "../ui/trend.js";
import { actions } from "./actions.js";
import { COUNT_PERIOD, VIEW, known, pathOf, stateBadge, stateSize } from "./model.js";
import { rowsPanel } from "./rows.js";

/** @typedef {import("./model.js").Kind} Kind */
/** @typedef {import("./model.js").Query} Query */

const SETTINGS = {
  window: "Window",
  tables: "Tables",
  per: "Top list per",
  join: "Joins",
  time: "Event time",
  lateness: "Lateness",
  idle: "Idle after",
  key: "Output key",
  refresh: "Refresh interval",
  keep: "Keep rows for",
  start: "Start",
};

/** @param {string} name */
const streamLink = name => (can("streams:read", name) ? h("a", { href: href("streams", name) }, name) : name);

/** @param {Kind} kind @param {Query} query @param {ReturnType<typeof watchProblems>} problems */
function notices({ noun }, { state, last_error: error, warnings, replacement }, problems) {
  return [
    error &&
      (state === "failed" || state === "backoff") &&
      notice(
        state === "failed" ? "bad" : "warn",
        h(
          "p",
          null,
          state === "failed" ? `The ${noun} stopped ` : "The server is retrying after an error ",
          ago(error.at),
          ": ",
          withCode(error.message),
        ),
        problems.nextStep(state === "failed" ? "query_failed" : "query_retrying"),
      ),
    problems.notices(["query_failed", "query_retrying"]),
    state === "paused" && notice("info", `The ${noun} is paused. Records wait in its inputs until you resume.`),
    state === "unknown" && notice("warn", `The node that runs this ${noun} did not respond.`),
    replacement && notice("info", "A replacement is pending. Readers switch to its rows when it has caught up."),
    warningsNotice(warnings ?? []),
  ];
}

/** @param {Kind} kind @param {Query} query */
function headline(kind, query) {
  return stats([
    { label: "Lag", value: known(query.lag, count), detail: "unprocessed records" },
    { label: "Records processed", value: known(query.records_in, count), detail: COUNT_PERIOD },
    {
      label: kind === VIEW ? "Changes written" : "Records written",
      value: known(query.records_out, count),
      detail: COUNT_PERIOD,
    },
    {
      label: "Rejected",
      value: [known(query.records_rejected, count), Number(query.records_late) > 0 && ` (${count(query.records_late)} late)`],
      detail: COUNT_PERIOD,
    },
    {
      label: kind === VIEW ? "Rows" : "Entries held",
      value: known(stateSize(query).rows, count),
      detail: `${known(stateSize(query).bytes, bytes)} on disk`,
    },
  ]);
}

/** @param {Kind} kind @param {Query} query */
function deadLetters(kind, { dead_letter: chosen, rejected_stream: automatic, window, join }) {
  const name = chosen?.stream ?? automatic;
  if (name) return streamLink(name);
  const hasInterval = Object.values(join ?? {}).some(({ before, after }) => before ?? after);
  return kind !== VIEW && (window || hasInterval)
    ? "Kept in a stream that is created for the first rejected record"
    : "Counted, but not kept";
}

/** @param {Kind} kind @param {Query} query */
function definition(kind, query) {
  /** @type {[string, Node][]} */
  const settings = Object.entries(SETTINGS)
    .filter(([field]) => query[field])
    .map(([field, title]) => [
      title,
      h("code", null, typeof query[field] === "string" ? query[field] : stringify(query[field])),
    ]);
  const list = facts([
    ["Statement", h("pre", null, query.sql)],
    query.replacement && ["Pending statement", h("pre", null, query.replacement.sql)],
    ["Inputs", query.inputs.map((name, index) => [index > 0 && ", ", streamLink(name)])],
    kind === VIEW ? ["Changes", streamLink(query.name)] : ["Output", streamLink(query.into)],
    ["Dead letters", deadLetters(kind, query)],
    kind === VIEW && ["Updates", query.refresh ? "Runs the statement again when needed" : "Incremental"],
    ...settings,
    query.watermark && ["Watermark", fullTime(query.watermark)],
    query.node && ["Node", query.node],
    ["Created", ago(query.created_at)],
    creatorFact(query),
  ]);
  return section({ title: "Definition" }, h("div", { class: "card" }, list));
}

/** @param {Query} view */
function stages(view) {
  if (!view.stages) return null;
  /** @type {{sql: string, rows: string, number: number}[]} */
  const rows = view.stages.map((/** @type {object} */ stage, /** @type {number} */ index) => ({
    ...stage,
    number: index + 1,
  }));
  return section(
    { title: "Stages", description: "The server maintains the view through these statements, in this order." },
    table({
      label: "Stages",
      columns: [
        { title: "Stage", cell: ({ number }) => String(number) },
        { title: "Statement", wrap: true, cell: ({ sql }) => h("code", null, sql) },
        { title: "Stored rows", numeric: true, cell: stage => (view.state === "starting" ? "–" : count(stage.rows)) },
      ],
      rows,
      key: ({ number }) => String(number),
    }),
  );
}

/** @param {Kind} kind @param {import("../core/router.js").Route} route */
export function detailPage(kind, route) {
  const retain = retained(route.signal);
  const request = { path: pathOf(kind, route.name) };
  /** @type {() => Promise<unknown>} */
  const refresh = () => page.refresh();
  /** @type {ReturnType<typeof rowsPanel> | undefined} */
  let rows;
  /** @type {Query | undefined} */
  let rendered;
  const page = resourcePage({
    route,
    parent: { title: kind.title, href: href(kind.page) },
    request,
    header: (/** @type {Query} */ query, etag) => ({
      badges: stateBadge(query),
      actions: [curlButton(request), can("queries:manage", query.name) && actions(kind, query, etag, refresh)],
    }),
    /** @returns {import("../core/dom.js").Child} */
    render(query) {
      const showsRows = kind === VIEW && can("streams:read", query.name);
      const panel = showsRows && retain(signal => (rows = rowsPanel(query, signal, refresh)).node);
      // A redraw repeats a state that may be older than the one that the rows have reported.
      if (query !== rendered && query.state !== "unknown") rows?.showState(query.state);
      rendered = query;
      return [
        neighbours(kind.noun, query, users),
        notices(kind, query, problems),
        headline(kind, query),
        panel,
        trendCharts(query, query.lag, { Processed: query.records_in, Written: query.records_out }),
        definition(kind, query),
        stages(query),
      ];
    },
  });
  const problems = watchProblems({ type: kind.noun, name: route.name }, route.signal, page);
  const hasUsers = kind === VIEW && can("streams:read", route.name);
  const users = hasUsers ? watchUsers(route.name, route.signal, page.redraw) : undefined;
  return page.nodes;
}
