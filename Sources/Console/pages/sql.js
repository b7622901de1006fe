// The SQL page: an editor, the progress and result of its statement, and streams to start from.
import { ApiError, withParameters } from "../core/api.js";
import { imported } from "../core/connection.js";
import { h, replace, update } from "../core/dom.js";
import { rememberQuery } from "../core/router.js";
import { can } from "../core/session.js";
import { store, stored } from "../core/storage.js";
import { QUERY, VIEW } from "../queries/model.js";
import { createEditor } from "../sql/editor.js";
import { examplesFor, streamList } from "../sql/examples.js";
import { addToHistory, showHistory } from "../sql/history.js";
import { RECORD_COLUMNS, streamsIn } from "../sql/language.js";
import { resultView, summaryOf } from "../sql/result.js";
import { Schema } from "../sql/schema.js";
import { Statement, statementRequest } from "../sql/statement.js";
import { button, emptyState, notice, pageHeader } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { form, showError } from "../ui/form.js";
import { scanProgress } from "../ui/sql.js";

/** Proxies commonly reject a request line of more than 8 KiB. */
const URL_LENGTH_MAX = 7000;

/**
 * A statement in the URL never runs by itself, because a link could otherwise spend the reader's resources.
 * @param {import("../core/router.js").Route} route
 */
export default async function sqlPage({ query, signal }) {
  const stream = query.get("stream") ?? "";
  const filter = { where: query.get("where"), select: query.get("select") };
  const initial = query.get("sql") ?? (stream ? examplesFor(stream, filter)[0][1] : (stored("sql-draft") ?? ""));
  const status = h("p", { class: "muted sql-status", role: "status" });
  const output = h(
    "div",
    { class: "stack sql-output" },
    emptyState(
      "No result yet",
      initial
        ? "Check the statement, and then select Run."
        : "Write a statement or choose an example, and then select Run.",
      h(
        "p",
        { class: "hint" },
        "Besides its JSON fields, each record has these columns:",
        RECORD_COLUMNS.map(name => [" ", h("code", null, name)]),
      ),
    ),
  );
  const tooLong = h("div", { class: "view" });
  /** @type {Statement | null} */
  let current = null;
  let resultVisit = new AbortController();
  signal.addEventListener("abort", () => resultVisit.abort());

  const schema = new Schema(signal);
  /** @type {Awaited<ReturnType<typeof createEditor>>} */
  const editor = await createEditor({
    value: initial,
    schema,
    signal,
    onRun: () => element.requestSubmit(),
    onChange() {
      store("sql-draft", editor.text());
      // A reload must restore the draft instead of the older statement in the URL.
      if (location.search) rememberQuery({ sql: null, stream: null, where: null, select: null });
    },
    onBlur: remember,
  });

  function remember() {
    if (signal.aborted) return;
    store("sql-draft", editor.text());
    const fits = String(new URLSearchParams({ sql: editor.text() })).length <= URL_LENGTH_MAX;
    rememberQuery({ sql: fits ? editor.text() : null, where: null, select: null });
    replace(
      tooLong,
      !fits && notice("info", "This statement is too long for a URL, so the address bar does not include it."),
    );
  }

  /** @param {string} sql */
  function use(sql) {
    editor.insert(sql, true);
    remember();
  }

  /** @param {string} sql @param {import("../core/api.js").Query} [parameters] */
  async function run(sql, parameters = {}) {
    resultVisit.abort();
    resultVisit = new AbortController();
    const request = withParameters(statementRequest(sql, "events"), parameters);
    const statement = (current = new Statement(sql, resultVisit.signal, request));
    const showProgress = () =>
      update(
        output,
        scanProgress(
          statement.scanned.records,
          statement.remainingRecords,
          button("Cancel", () => statement.cancel(), { small: true }),
        ),
      );
    replace(status, "Running…");
    replace(output);
    showProgress();
    await statement.run(showProgress);
    if (current !== statement || signal.aborted) return;
    if (statement.state === "complete" || statement.state === "truncated") {
      replace(status, summaryOf(statement));
      const inputs = streamsIn(sql);
      if (inputs.length === 1) streams.open(inputs[0]);
      return replace(output, resultView(statement, resultVisit.signal));
    }
    replace(status, statement.state === "cancelled" ? "The statement was cancelled." : "The statement failed.");
    replace(output);
    if (statement.state === "cancelled") return editor.focus();
    const problem = statement.failure instanceof ApiError ? statement.failure.problem : null;
    if (problem?.position === undefined) showError(element, statement.failure);
    else editor.markError(problem.detail, Number(problem.position), sql);
    if (statement.failure instanceof ApiError && statement.failure.isViewBehind) {
      const runOnStoredRows = () => {
        showError(element, null);
        editor.clearError();
        run(sql, { fresh: false });
      };
      replace(output, h("div", null, button("Run on the last stored rows", runOnStoredRows)));
    }
  }

  /** @param {import("../queries/model.js").Kind} kind */
  const saveButton = kind =>
    button(`Save as ${kind.noun}`, async () =>
      (await imported(import("../queries/form.js"))).createDialog(kind, signal, editor.text()),
    );

  const element = form({
    body: [editor.node, tooLong],
    submitLabel: "Run",
    actions: [status, curlButton(() => statementRequest(editor.text()))],
    submit() {
      editor.clearError();
      if (!editor.text().trim()) throw new Error("Enter a SELECT statement.");
      addToHistory(editor.text());
      remember();
      // The form does not wait, so that running again replaces a statement that is still running.
      run(editor.text());
    },
  });
  const streams = streamList(stream || (streamsIn(initial)[0] ?? ""), { schema, use, insert: editor.insert }, signal);
  return [
    pageHeader({
      title: "SQL",
      description: "Query streams with PostgreSQL's syntax. Each stream is a table.",
      actions: [button("History", () => showHistory(use)), can("queries:manage") && [QUERY, VIEW].map(saveButton)],
    }),
    h("div", { class: "sql-page" }, element, streams.node, output),
  ];
}
