// Statements to start from, and the list of streams that offers them and shows their fields.
import { call } from "../core/api.js";
import { h, replace, stateful } from "../core/dom.js";
import { can } from "../core/session.js";
import { button } from "../ui/basics.js";
import { cut } from "../ui/json-view.js";
import { searchBox } from "../ui/table.js";
import { view } from "../ui/view.js";
import { identifier } from "./language.js";
import { FIELDS_MAX, SAMPLE_RECORDS } from "./schema.js";

const STREAMS_MAX = 50;

/**
 * Returns titles and statements. The name is always quoted, because it may be a keyword or contain a dot.
 * @param {string} stream
 * @param {import("../ui/sql.js").Filter} filter
 */
export function examplesFor(stream, { where, select } = {}) {
  const from = `FROM "${stream.replaceAll('"', '""')}"${where ? `\nWHERE ${where}` : ""}`;
  return [
    ["Latest records", `SELECT ${select || "*"}\n${from}\nORDER BY _time DESC\nLIMIT 100`],
    [
      "Records per minute",
      `SELECT strftime('%Y-%m-%d %H:%M', _time / 1000, 'unixepoch') AS minute_utc, count(*) AS records\n${from}\nGROUP BY 1\nORDER BY 1 DESC\nLIMIT 120`,
    ],
    ["Most frequent keys", `SELECT _key, count(*) AS records\n${from}\nGROUP BY 1\nORDER BY 2 DESC\nLIMIT 10`],
  ];
}

/** @param {string} stream @param {import("./schema.js").Schema} schema @param {(text: string) => void} insert */
function fieldList(stream, schema, insert) {
  const node = h("div", { class: "sql-fields", role: "group", "aria-label": "Fields" });
  const hint = (/** @type {string} */ text) => h("p", { class: "hint" }, text);
  /** @param {[string, string]} field */
  const item = ([name, type]) =>
    h(
      "button",
      { type: "button", class: "sql-choice", onclick: () => insert(identifier(name)) },
      h("span", { class: "mono truncate" }, cut(name, 100)),
      h("span", { class: "muted" }, type),
    );
  schema.fields(stream).then(
    fields =>
      replace(
        node,
        fields.map(item),
        fields.length === 0 && hint(`No fields in the last ${SAMPLE_RECORDS} records.`),
        fields.length === FIELDS_MAX && hint(`Showing the first ${FIELDS_MAX} fields.`),
      ),
    error => replace(node, hint(error.message)),
  );
  return stateful(stream, node);
}

/**
 * Lists the streams that the caller can read. The chosen one shows its examples and fields. `open` chooses a stream
 * and moves it to the top.
 * @param {string} chosen
 * @param {{schema: import("./schema.js").Schema, use: (sql: string) => void, insert: (text: string) => void}} editor
 * @param {AbortSignal} signal
 */
export function streamList(chosen, { schema, use, insert }, signal) {
  const heading = h("h2", null, "Streams and fields");
  let initial = chosen;
  if (!can("streams:read")) {
    const node = h(
      "aside",
      { class: "sql-streams" },
      heading,
      h(
        "p",
        { class: "muted" },
        "Your token cannot read any stream. That requires the scope ",
        h("code", null, "streams:read"),
        ".",
      ),
    );
    return { node, open() {} };
  }
  let search = "";

  /** @param {string} name @param {boolean} isOpen */
  const item = (name, isOpen) =>
    h(
      "li",
      { key: name },
      h(
        "button",
        {
          type: "button",
          class: "stream truncate",
          title: name,
          "aria-expanded": isOpen,
          onclick() {
            chosen = name;
            list.redraw();
          },
        },
        name,
      ),
      isOpen &&
        h(
          "div",
          { class: "examples" },
          examplesFor(name).map(([title, sql]) => button(title, () => use(sql), { small: true, kind: "quiet" })),
        ),
      isOpen && fieldList(name, schema, insert),
    );

  const list = view({
    signal,
    everyMs: 0,
    load: loading => call({ path: "/v1/streams", query: { search, page_size: STREAMS_MAX } }, loading),
    /**
     * @param {{items: {name: string}[], next_page_token: string}} page
     * @returns {import("../core/dom.js").Child}
     */
    render({ items, next_page_token: more }) {
      const names = items.map(({ name }) => name).filter(name => can("streams:read", name));
      if (chosen && !search && !names.includes(chosen) && more) names.unshift(chosen);
      names.sort((a, b) => Number(b === initial) - Number(a === initial) || Number(a[0] === "_") - Number(b[0] === "_"));
      const open = names.includes(chosen) ? chosen : names[0];
      return [
        names.length > 0 &&
          h(
            "ul",
            null,
            names.map(name => item(name, name === open)),
          ),
        more
          ? h("p", { class: "muted small" }, "Search to find more streams.")
          : names.length === 0 &&
            h("p", { class: "muted" }, search ? "No stream matches." : "There are no streams to query yet."),
      ];
    },
  });
  const find = (/** @type {string} */ text) => {
    search = text;
    return list.refresh();
  };
  return {
    node: h("aside", { class: "sql-streams" }, heading, h("div", null, searchBox("Search streams", "", find)), list.node),
    /** @param {string} name */
    open(name) {
      if (name === chosen) return;
      initial = chosen = name;
      list.redraw();
    },
  };
}
