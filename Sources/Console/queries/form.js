// The dialog that previews and creates a query or view.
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

/** @typedef {import("../ui/form.js").Values} Values */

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
    ),
    conditional(
      "window=session",
      textField("gap", "Session gap", "30m", "/window/gap"),
      textField("by", "Sessions by (SQL)", "user", "/window/by"),
    ),
  ];
}

/** @param {import("./model.js").Kind} kind */
function moreFields(kind) {
  return [
    field({
      name: "join",
      label: "Joins (JSON)",
      placeholder: 'Example: {"users": {"latest": true}}',
      hint: kind !== VIEW && 'For an interval join, write {"payments": {"before": "0s", "after": "15m"}}.',
    }),
    kind === VIEW
      ? textField("keep", "Drop idle rows after", "30d")
      : [
          textField("time", "Event time (SQL)", "ts"),
          textField("lateness", "Lateness", "5s"),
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
  if (!text("sql")) throw new FieldError("sql", "Enter a SELECT statement.");
  let join;
  try {
    join = text("join") && JSON.parse(values.join);
  } catch {
    throw new FieldError("join", "This is not valid JSON.");
  }
  return {
    ...Object.fromEntries(["into", "time", "lateness", "key", "keep", "start"].map(name => [name, text(name)])),
    sql: values.sql,
    join,
    window: text("window") && { size: text("size"), every: text("every"), gap: text("gap"), by: text("by") },
    dead_letter: text("dead_letter") && { stream: text("dead_letter") },
  };
}

/** @param {import("./model.js").Kind} kind @param {AbortSignal} signal */
export function createDialog(kind, signal) {
  const output = h("div", { class: "stack" });
  let running = new AbortController();

  async function preview() {
    const form = /** @type {HTMLFormElement} */ (output.closest("form"));
    running.abort();
    const attempt = (running = childController(signal));
    showError(form, null);
    try {
      const body = settingsFrom(valuesOf(form));
      const request = { method: "POST", path: "/v1/sql", query: { format: "events" }, body };
      const statement = new Statement(body.sql, attempt.signal, request);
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
        required: true,
        placeholder:
          kind === VIEW
            ? "SELECT user, sum(total) AS spent FROM orders GROUP BY user"
            : "SELECT id, total FROM orders WHERE total > 100",
        hint: "The statement and its settings cannot be changed later.",
      }),
      kind !== VIEW && [
        streamField({ name: "into", label: "Output stream", required: true, hint: "Created if it does not exist." }),
        windowFields(),
      ],
      h("details", null, h("summary", null, "More settings"), h("div", { class: "stack" }, moreFields(kind))),
      can("sql:run") && h("div", null, button("Preview", preview, { icon: "play" })),
      output,
    ],
    request: values => ({
      method: "PUT",
      path: pathOf(kind, nameFrom(values)),
      headers: { "If-None-Match": "*" },
      body: settingsFrom(values),
    }),
    done: ({ name }) => navigate(href(kind.page, name)),
  });
  showSections(element);
  element.addEventListener("close", () => running.abort());
}
