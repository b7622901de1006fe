// The SQL editor. Only this module uses CodeMirror, which the build embeds from Debian's package.
import { imported } from "../core/connection.js";
import { INVISIBLE, h, replace, uniqueID } from "../core/dom.js";
import { loadStyle } from "../core/styles.js";
import { withCode } from "../ui/basics.js";
import { cut } from "../ui/json-view.js";
import { locateError } from "../ui/sql-error.js";
import { suggest } from "./completion.js";
import { MODE } from "./language.js";

/** @typedef {import("./schema.js").Schema} Schema */

const SUGGEST_DELAY_MS = 120;

/** @returns {Promise<any>} */
async function loadCodeMirror() {
  const script = (/** @type {string} */ file) => imported(import(`../codemirror/${file}`));
  await Promise.all([script("codemirror.js"), loadStyle("codemirror/codemirror.css"), loadStyle("sql/editor.css")]);
  await script("show-hint.js");
  const library = Reflect.get(globalThis, "CodeMirror");
  library.defineMode("sql", () => MODE);
  return library;
}

/**
 * Returns the suggestions in the form of CodeMirror's add-on, or null.
 * @param {any} editor
 * @param {Schema} schema
 * @param {boolean} isRequested Whether the user pressed the shortcut.
 */
async function hints(editor, schema, isRequested) {
  const [sql, cursor] = [editor.getValue(), editor.getCursor()];
  const [token, index] = [editor.getTokenAt(cursor, true), editor.indexFromPos(cursor)];
  const quoted = token.type === "quoted" ? token.string.slice(0, cursor.ch - token.start) : "";
  if (token.type === "string" || token.type === "comment" || /."$/.test(quoted)) return null;
  const { typed, items } = await suggest(schema, sql, index, quoted);
  if (sql !== editor.getValue() || !editor.hasFocus()) return null;
  // After a complete word or an alias, Enter must start a new line.
  const aliases = Array.from(sql.matchAll(/\bas\s+(\w+)/gi), match => match[1]);
  const words = [...aliases, ...items.map(({ name }) => name)].map(word => word.toLowerCase());
  if (!isRequested && (typed.length < 2 || words.includes(typed.toLowerCase()))) return null;
  return {
    from: editor.posFromIndex(index - typed.length),
    to: editor.posFromIndex(quoted && sql[index] === '"' ? index + 1 : index),
    list: items.map(({ name, kind, text }) => ({
      text,
      /** @param {HTMLElement} row */
      render(row) {
        row.parentElement?.setAttribute("aria-label", "Suggestions");
        row.parentElement?.removeAttribute("aria-expanded");
        replace(row, h("span", { class: "mono truncate" }, cut(name, 100)), h("span", { class: "muted" }, kind));
      },
    })),
  };
}

/** @param {any} editor @param {Schema} schema @param {AbortSignal} signal @param {() => void} onRun */
function bindKeys(editor, schema, signal, onRun) {
  let timer = 0;
  /** @param {boolean} isRequested */
  const complete = isRequested =>
    editor.showHint({ hint: () => hints(editor, schema, isRequested), completeSingle: false });
  const close = () => {
    clearTimeout(timer);
    editor.closeHint();
  };
  const run = () => {
    close();
    onRun();
  };
  // Tab leaves the editor, as it leaves any other field.
  const keys = { Tab: false, "Shift-Tab": false, "Ctrl-Enter": run, "Cmd-Enter": run };
  editor.setOption("extraKeys", { ...keys, "Ctrl-Space": () => complete(true) });
  editor.on("inputRead", (/** @type {unknown} */ _, /** @type {{origin: string}} */ change) => {
    // A list for the previous text would replace the wrong range.
    close();
    if (change.origin !== "paste") timer = setTimeout(() => complete(false), SUGGEST_DELAY_MS);
  });
  signal.addEventListener("abort", close);
}

/**
 * @param {{value: string, schema: Schema, signal: AbortSignal, onRun: () => void, onChange: () => void,
 *   onBlur: () => void}} options
 */
export async function createEditor({ value, schema, signal, onRun, onChange, onBlur }) {
  const CodeMirror = await loadCodeMirror();
  const id = uniqueID();
  const frame = h("div", { class: "sql-editor" });
  const message = h("p", { class: "field-error", id: `${id}-error`, role: "alert" });
  const editor = CodeMirror(frame, {
    value,
    mode: "sql",
    theme: "millrace",
    lineNumbers: true,
    lineWrapping: true,
    scrollbarStyle: "null",
    viewportMargin: Infinity,
    specialChars: INVISIBLE,
    screenReaderLabel: "Statement",
  });
  /** @type {HTMLElement} */
  const input = editor.getInputField();
  input.id = id;
  input.setAttribute("aria-describedby", `${id}-error ${id}-hint`);
  // CodeMirror can measure its text only after the page has been attached.
  const observer = new ResizeObserver(() => requestAnimationFrame(() => editor.refresh()));
  observer.observe(frame);
  signal.addEventListener("abort", () => observer.disconnect());
  bindKeys(editor, schema, signal, onRun);

  function clearError() {
    for (const mark of editor.getAllMarks()) mark.clear();
    input.removeAttribute("aria-invalid");
    replace(message);
  }
  editor.on("changes", clearError);
  editor.on("changes", onChange);
  editor.on("blur", onBlur);

  const hint = h("p", { class: "hint", id: `${id}-hint` }, "Ctrl+Enter runs the statement. Ctrl+Space suggests names.");
  return {
    node: h("div", { class: "field" }, h("label", { for: id }, "Statement"), frame, message, hint),
    clearError,
    /** @returns {string} */
    text: () => editor.getValue(),
    focus: () => editor.focus(),
    /**
     * Replaces the selection, or all text. The user can undo both.
     * @param {string} text
     */
    insert(text, replacesAll = false) {
      if (replacesAll) editor.execCommand("selectAll");
      editor.replaceSelection(text, "end", "insert");
      editor.focus();
    },
    /**
     * Marks an error in the text, or shows an excerpt if the text has changed since it was sent.
     * @param {string} detail
     * @param {number} position
     * @param {string} sql
     */
    markError(detail, position, sql) {
      const { index, length, message: text, excerpt } = locateError(detail, position, sql);
      const isCurrent = sql === editor.getValue();
      replace(message, withCode(text), !isCurrent && excerpt);
      if (!isCurrent) return;
      const start = length ? index : sql.slice(0, index).trimEnd().length - 1;
      editor.markText(editor.posFromIndex(start), editor.posFromIndex(index + length), { className: "sql-error" });
      input.setAttribute("aria-invalid", "true");
      editor.setCursor(editor.posFromIndex(index));
      editor.focus();
    },
  };
}
