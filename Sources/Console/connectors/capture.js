// The form that captures a database, and the progress of its snapshot.
import { call, path } from "../core/api.js";
import { h, replace } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { href, rememberQuery } from "../core/router.js";
import { badge, button, notice, pageHeader, withCode } from "../ui/basics.js";
import { field, form } from "../ui/form.js";
import { warningsNotice } from "../ui/sql.js";
import { table } from "../ui/table.js";
import { view } from "../ui/view.js";
import { applyCapture, isSameTable, planCapture } from "./capture-plan.js";
import { qualifiedName } from "./model.js";

/**
 * @typedef {import("./model.js").SourceStream &
 *   {phase: keyof typeof PHASES, status?: Record<string, any>, refusal?: string}} Progress
 */

const PHASES = /** @type {const} */ ({
  waiting: ["Waiting", "neutral"],
  copying: ["Copying", "info"],
  copied: ["Copied", "good"],
  stopped: ["Retrying", "warn"],
  refused: ["Not captured", "bad"],
});

function fields() {
  return [
    field({
      label: "Database URL",
      name: "url",
      required: true,
      placeholder: "postgres://millrace@db.example.com/shop?sslmode=require",
      hint: "PostgreSQL, MySQL or MariaDB. The Millrace server connects to this address.",
    }),
    field({ label: "Password", name: "password", type: "password", attributes: { autocomplete: "new-password" } }),
    field({
      label: "Tables",
      name: "tables",
      type: "textarea",
      placeholder: "All tables that have a primary key",
      hint: "One on each line, as TABLE or, outside PostgreSQL's schema public, SCHEMA.TABLE. Add =STREAM to choose a name.",
    }),
    h(
      "div",
      { class: "columns" },
      field({ label: "Prefix of the streams", name: "prefix", placeholder: "None" }),
      field({ label: "Name of the source", name: "name", placeholder: "The name of the database" }),
    ),
    field({ label: "Replace the rows of existing tables that have no source", name: "replace", type: "checkbox" }),
  ];
}

/**
 * Reads the source's checkpoint before the tables, so that their status covers the records before it.
 * @param {string} name
 * @param {Progress[]} earlier Tables that were already copied are not requested again.
 * @param {AbortSignal} signal
 */
async function loadProgress(name, earlier, signal) {
  /** @type {import("./model.js").Connector} */
  const connector = await call({ path: path`/v1/connectors/${name}` }, signal);
  const { checkpoint } = await call({ path: path`/v1/connectors/${name}/state` }, signal);
  /** @type {any[]} */
  const states = (Array.isArray(checkpoint) ? checkpoint : []).flatMap(state => state.global?.stream_states ?? []);
  /** @type {Progress[]} */
  const tables = [];
  for (const route of connector.streams ?? []) {
    const copied = earlier.find(({ stream, phase }) => stream === route.stream && phase === "copied");
    if (copied) {
      tables.push(copied);
      continue;
    }
    const { snapshot, gaps } = states.find(state => isSameTable(state.stream_descriptor, route))?.stream_state ?? {};
    if (snapshot === "refused") {
      tables.push({ ...route, phase: "refused", refusal: gaps.not_captured });
      continue;
    }
    const status = await call({ path: path`/v1/streams/${route.stream}/table` }, signal);
    // Under constant writes, the lag may never be zero.
    const isLoaded = status.loading === false || (status.loading === undefined && (status.lag ?? "0") === "0");
    const isCopied = snapshot === "complete" && isLoaded && status.state !== "starting";
    const phase = status.state === "backoff" ? "stopped" : isCopied ? "copied" : snapshot ? "copying" : "waiting";
    tables.push({ ...route, phase, status });
  }
  return { connector, tables };
}

/** @param {import("./model.js").Connector} connector @param {Progress[]} tables */
function summary({ state, last_error: error }, tables) {
  if (state === "paused") return notice("warn", "The source is paused.");
  if (error && state === "failed") return notice("bad", "The source has failed: ", withCode(error.message));
  if (error && state === "backoff") return notice("warn", "The source is retrying: ", withCode(error.message));
  const copied = tables.filter(({ phase }) => phase === "copied").length;
  return copied === tables.length
    ? notice("good", "The snapshot is complete, and the source follows later changes.")
    : notice("info", `Copied ${count(copied)} of ${plural(tables.length, "table")}. You can leave this page.`);
}

/** @param {string} name @param {AbortSignal} signal */
function progress(name, signal) {
  /** @type {Progress[]} */
  let latest = [];
  return view({
    signal,
    everyMs: () => (latest.some(({ phase, status }) => phase !== "copied" || status?.lag !== "0") ? 1000 : 5000),
    load: loading =>
      loadProgress(
        name,
        latest.filter(({ status }) => status?.lag === "0"),
        loading,
      ),
    render({ connector, tables }) {
      latest = tables;
      return [
        h("div", { role: "status" }, summary(connector, tables)),
        warningsNotice(tables.flatMap(({ refusal }) => refusal ?? [])),
        table({
          label: "Tables",
          rows: tables,
          key: row => `${qualifiedName(row)} ${row.stream}`,
          columns: [
            { title: "Table", secondary: true, cell: qualifiedName },
            { title: "Stream", grow: true, cell: ({ stream }) => h("a", { href: href("streams", stream) }, stream) },
            { title: "Snapshot", cell: ({ phase }) => badge(PHASES[phase][0], PHASES[phase][1]) },
            { title: "Rows", numeric: true, cell: ({ status }) => (status?.rows ? count(status.rows) : "–") },
          ],
        }),
        h("div", { class: "row" }, button("Open the source", href("connectors", name))),
      ];
    },
  }).node;
}

/**
 * Shows the form, or with `?snapshot=NAME` the progress of that source.
 * @param {import("../core/router.js").Route} route
 */
export function capturePage({ query, signal }) {
  /** @param {import("../ui/form.js").Values} values */
  async function submit(values) {
    const plan = await planCapture(values);
    if (signal.aborted) return;
    await applyCapture(plan);
    if (signal.aborted) return;
    rememberQuery({ new: null, snapshot: plan.name });
    const findings = plan.findings && notice("info", plan.findings);
    replace(content, findings, warningsNotice(plan.warnings), progress(plan.name, signal));
  }
  const name = query.get("snapshot");
  const content = h(
    "div",
    { class: "stack" },
    name ? progress(name, signal) : h("div", { class: "card" }, form({ body: fields(), submitLabel: "Capture", submit })),
  );
  return [
    pageHeader({
      title: "Capture a database",
      parent: { title: "Connectors", href: href("connectors") },
      description: "Copies tables, and keeps them up to date. Capture the same database again to add tables.",
    }),
    content,
  ];
}
