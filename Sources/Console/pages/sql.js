// The SQL page: an editor, the progress and result of its statement, and streams to start from.
import { h, replace, update } from "../core/dom.js";
import { rememberQuery } from "../core/router.js";
import { examplesFor, streamList } from "../sql/examples.js";
import { resultView, summaryOf } from "../sql/result.js";
import { Statement, statementRequest } from "../sql/statement.js";
import { button, emptyState, notice, pageHeader } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { FieldError, field, form, showError } from "../ui/form.js";
import { scanProgress } from "../ui/sql.js";

/** Proxies commonly reject a request line of more than 8 KiB. */
const URL_LENGTH_MAX = 7000;

/**
 * A statement in the URL never runs by itself, because a link could otherwise spend the reader's resources.
 * @param {import("../core/router.js").Route} route
 */
export default function sqlPage({ query, signal }) {
  const stream = query.get("stream") ?? "";
  const filter = { where: query.get("where"), select: query.get("select") };
  const status = h("p", { class: "muted sql-status", role: "status" });
  const output = h(
    "div",
    { class: "stack sql-output" },
    emptyState(
      "No result yet",
      query.get("sql") || stream
        ? "Check the statement, and then select Run."
        : "Write a statement or choose an example, and then select Run.",
    ),
  );
  const tooLong = h("div", { class: "view" });
  /** @type {Statement | null} */
  let current = null;
  let resultVisit = new AbortController();
  signal.addEventListener("abort", () => resultVisit.abort());

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    element.requestSubmit();
  }

  const editorField = field({
    name: "sql",
    label: "Statement",
    type: "textarea",
    value: query.get("sql") ?? (stream && examplesFor(stream, filter)[0][1]),
    placeholder: "SELECT country, sum(total) FROM orders GROUP BY country",
    hint: [
      "Ctrl+Enter runs the statement. Besides its JSON fields, a record has the columns ",
      ["_key", "_time", "_shard", "_offset", "_headers"].map(name => [h("code", null, name), " "]),
      "and ",
      h("code", null, "_value"),
      ".",
    ],
    attributes: { rows: 6, onkeydown, onchange: remember },
  });
  const editor = /** @type {HTMLTextAreaElement} */ (editorField.querySelector("textarea"));

  function remember() {
    if (signal.aborted) return;
    const fits = String(new URLSearchParams({ sql: editor.value })).length <= URL_LENGTH_MAX;
    rememberQuery({ sql: fits ? editor.value : null, where: null, select: null });
    replace(
      tooLong,
      !fits && notice("info", "This statement is too long for a URL, so the address bar does not include it."),
    );
  }

  /** @param {string} sql */
  function use(sql) {
    editor.focus();
    editor.select();
    // Unlike an assignment, this can be undone.
    if (!document.execCommand("insertText", false, sql)) editor.value = sql;
    remember();
  }

  /** @param {string} sql */
  async function run(sql) {
    resultVisit.abort();
    resultVisit = new AbortController();
    const statement = (current = new Statement(sql, resultVisit.signal));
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
      return replace(output, resultView(statement, resultVisit.signal));
    }
    replace(status, statement.state === "cancelled" ? "The statement was cancelled." : "The statement failed.");
    replace(output);
    if (statement.state === "cancelled") return editor.focus();
    showError(element, statement.failure, { sql });
  }

  const element = form({
    body: [editorField, tooLong],
    submitLabel: "Run",
    actions: [status, curlButton(() => statementRequest(editor.value))],
    submit({ sql }) {
      if (!sql.trim()) throw new FieldError("sql", "Enter a SELECT statement.");
      remember();
      // The form does not wait, so that running again replaces a statement that is still running.
      run(editor.value);
    },
  });
  return [
    pageHeader({ title: "SQL", description: "Query streams in the dialect of SQLite. Each stream is a table." }),
    h("div", { class: "sql-page" }, element, streamList(stream, use, signal), output),
  ];
}
