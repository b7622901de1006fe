// The dialogs that preview, create and change a query or view.
import { childController } from "../core/connection.js";
import { h, replace } from "../core/dom.js";
import { href, navigate } from "../core/router.js";
import { can } from "../core/session.js";
import { resultTable, summaryOf } from "../sql/result.js";
import { Statement } from "../sql/statement.js";
import { button } from "../ui/basics.js";
import { formDialog } from "../ui/dialog.js";
import { FieldError, field, showError, valuesOf } from "../ui/form.js";
import { conditional, nameField, nameFrom, showSections, streamField } from "../ui/inputs.js";
import { warningsNotice } from "../ui/sql.js";
import { VIEW, pathOf } from "./model.js";
import { refreshField, refreshOffer } from "./refresh.js";

/** @typedef {import("../ui/form.js").Values} Values */
/** @typedef {import("./model.js").Kind} Kind */
/** @typedef {import("./model.js").Query} Query */

/** @param {string} name @param {string} label @param {string} example @param {string} [pointer] */
const textField = (name, label, example, pointer) => field({ name, label, pointer, placeholder: `Example: ${example}` });

function windowFields() {
  return [
    field({
      name: "window",
      label: "Window",
      options: [
        ["", "None: run for each record"],
        ["fixed", "Tumbling or hopping"],
        ["session", "Session"],
      ],
    }),
    conditional(
      "window=fixed",
      textField("size", "Window size", "10m", "/window/size"),
      textField("every", "Start a window every (optional)", "1m", "/window/every"),
      textField("zone", "Time zone of days, weeks or months (optional)", "Europe/Berlin", "/window/zone"),
    ),
    conditional(
      "window=session",
      textField("gap", "Session gap", "30m", "/window/gap"),
      textField("by", "Sessions by (SQL)", "user", "/window/by"),
      textField("where", "Only records where (SQL, optional)", "type <> 'heartbeat'", "/window/where"),
    ),
  ];
}

/** @param {Kind} kind @param {Partial<Query>} current */
function inputFields(kind, { tables, join, per } = {}) {
  return [
    field({
      name: "tables",
      label: "Tables",
      value: tables?.join(", "),
      placeholder: "Example: orders, users",
      hint: "The inputs whose records update and delete rows by key.",
    }),
    field({
      name: "join",
      label: "Joins (JSON)",
      value: join && JSON.stringify(join),
      placeholder: 'Example: {"users": {"latest": true}}',
      hint: kind !== VIEW && 'For an interval join, write {"payments": {"before": "0s", "after": "15m"}}.',
    }),
    kind === VIEW &&
      field({
        name: "per",
        label: "Top list per",
        value: per?.join(", "),
        placeholder: "Example: country",
        hint: "ORDER BY and LIMIT apply to each value of these columns.",
      }),
  ];
}

/** @param {Kind} kind */
function moreFields(kind) {
  return [
    inputFields(kind),
    kind === VIEW
      ? [refreshField(), textField("keep", "Drop idle rows after", "30d")]
      : [
          textField("time", "Event time (SQL)", "ts"),
          field({
            name: "lateness",
            label: "Lateness",
            placeholder: "Example: 5m",
            hint: "How far out of order records may arrive. Required with an event time.",
          }),
          textField("key", "Column for the output key", "user"),
        ],
    streamField({ name: "dead_letter", label: "Dead-letter stream", hint: "Receives rejected and late records." }),
    field({
      name: "start",
      label: "Start at",
      options: [
        ["earliest", "The earliest record"],
        ["tail", "The next new record"],
      ],
    }),
  ];
}

/** @param {Values} values */
function settingsFrom(values) {
  /** @param {string} name */
  const text = name => values[name]?.trim() || undefined;
  /** @param {string[]} names */
  const texts = (...names) => Object.fromEntries(names.map(name => [name, text(name)]));
  /** @param {string} name */
  const list = name => text(name)?.split(/\s*,\s*/).filter(Boolean);
  if (!text("sql")) throw new FieldError("sql", "Enter a SELECT statement.");
  let join;
  try {
    join = text("join") && JSON.parse(values.join);
  } catch {
    throw new FieldError("join", "This is not valid JSON.");
  }
  return {
    ...texts("into", "time", "lateness", "key", "keep", "refresh"),
    start: text("start"),
    sql: values.sql,
    join,
    tables: list("tables"),
    per: list("per"),
    window: text("window") && texts("size", "every", "zone", "gap", "by", "where"),
    dead_letter: text("dead_letter") && { stream: text("dead_letter") },
  };
}

/** @param {Kind} kind @param {AbortSignal} signal @param {string} sql The initial statement. */
export function createDialog(kind, signal, sql = "") {
  const output = h("div", { class: "stack" });
  const offer = refreshOffer("Create");
  let running = new AbortController();
  /** @param {Values} values */
  const request = values => {
    const path = pathOf(kind, nameFrom(values));
    const body = settingsFrom(values);
    const time = values.time?.trim();
    if (time && time !== "_time" && !values.lateness.trim())
      throw new FieldError("lateness", "Enter how far out of order records may arrive, such as 5m.");
    return { method: "PUT", path, headers: { "If-None-Match": "*" }, body };
  };

  async function preview() {
    const form = /** @type {HTMLFormElement} */ (output.closest("form"));
    running.abort();
    const attempt = (running = childController(signal));
    showError(form, null);
    try {
      const body = settingsFrom(valuesOf(form));
      const run = { method: "POST", path: "/v1/sql", query: { format: "events", fresh: false }, body };
      const statement = new Statement(body.sql, attempt.signal, run);
      replace(output, h("p", { class: "muted", role: "status" }, "Running the preview…"));
      await statement.run(() => {});
      if (attempt.signal.aborted) return;
      if (statement.failure) throw statement.failure;
      replace(
        output,
        h("p", { class: "muted", role: "status" }, summaryOf(statement)),
        warningsNotice(statement.warnings),
        statement.rows.length > 0 && resultTable(statement),
      );
      output.scrollIntoView({ block: "nearest" });
    } catch (error) {
      replace(output);
      showError(form, error);
      offer.consider(error);
    }
  }

  const element = formDialog({
    title: `Create a ${kind.noun}`,
    submitLabel: "Create",
    wide: true,
    body: [
      nameField(kind === VIEW ? "spend" : "large-orders"),
      field({
        name: "sql",
        label: "Statement",
        type: "textarea",
        value: sql,
        required: true,
        placeholder:
          kind === VIEW
            ? "SELECT user, sum(total) AS spent FROM orders GROUP BY user"
            : "SELECT id, total FROM orders WHERE total > 100",
        hint:
          kind === VIEW
            ? "To preview a statement that reads a view, list that view under Tables."
            : "The statement cannot be changed later.",
      }),
      offer.node,
      kind !== VIEW && [
        streamField({ name: "into", label: "Output stream", required: true, hint: "Created if it does not exist." }),
        windowFields(),
      ],
      h("details", null, h("summary", null, "More settings"), h("div", { class: "stack" }, moreFields(kind))),
      can("sql:run") && h("div", null, button("Preview", preview, { icon: "play" })),
      output,
    ],
    request,
    submit: (values, _element, send) => offer.watch(send(request(values))),
    done: ({ name }) => navigate(href(kind.page, name)),
  });
  showSections(element);
  element.addEventListener("close", () => running.abort());
}

/** @param {Kind} kind @param {Query} query @param {string} etag @param {() => unknown} done */
export function editDialog(kind, query, etag, done) {
  const { keep, refresh, lateness, idle, dead_letter: deadLetter } = query.replacement ?? query;
  formDialog({
    title: `Edit the ${kind.noun}`,
    submitLabel: "Save",
    body: [
      kind === VIEW && field({ name: "keep", label: "Drop idle rows after", value: keep, placeholder: "Never" }),
      refresh && field({ name: "refresh", label: "Refresh interval", value: refresh, required: true }),
      lateness && [
        field({ name: "lateness", label: "Lateness", value: lateness, required: true }),
        field({ name: "idle", label: "Idle after", value: idle, placeholder: "Never" }),
      ],
      streamField({ name: "dead_letter", label: "Dead-letter stream", value: deadLetter?.stream }),
    ],
    request(values) {
      const texts = Object.fromEntries(Object.entries(values).map(([name, text]) => [name, text.trim() || null]));
      const body = { ...texts, dead_letter: texts.dead_letter && { stream: texts.dead_letter } };
      return { method: "PATCH", path: pathOf(kind, query.name), headers: { "If-Match": etag }, body };
    },
    done,
  });
}

/** @param {string} name @param {string} etag @param {object} body An empty object cancels a replacement. */
export function rebuildRequest(name, etag, body) {
  return { method: "PATCH", path: pathOf(VIEW, name), query: { rebuild: true }, headers: { "If-Match": etag }, body };
}

/** @param {Query} view @param {string} etag @param {() => unknown} done */
export function replaceDialog(view, etag, done) {
  const offer = refreshOffer("Replace");
  /** @param {Values} values */
  const request = values => {
    const { sql, start, tables = null, join = null, per = null } = settingsFrom(values);
    return rebuildRequest(view.name, etag, { sql, start, tables, join, per, refresh: values.refresh.trim() || null });
  };
  formDialog({
    title: "Replace the statement",
    submitLabel: "Replace",
    wide: true,
    body: [
      field({
        name: "sql",
        label: "Statement",
        type: "textarea",
        value: view.sql,
        required: true,
        hint: "Readers get the current rows until the new ones have caught up.",
      }),
      offer.node,
      inputFields(VIEW, view),
      refreshField(view.refresh),
      field({
        name: "start",
        label: "Start at",
        options: [
          ["", "As before"],
          ["earliest", "The earliest record that is still stored"],
          ["tail", "The next new record"],
        ],
      }),
    ],
    request,
    submit: (values, _element, send) => offer.watch(send(request(values))),
    done,
  });
}
