// Statements to start from, and the list of streams that offers them.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { can } from "../core/session.js";
import { button } from "../ui/basics.js";
import { searchBox } from "../ui/table.js";
import { view } from "../ui/view.js";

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
      `SELECT _time / 60000 * 60000 AS minute, count(*) AS records\n${from}\nGROUP BY 1\nORDER BY 1 DESC\nLIMIT 120`,
    ],
    ["Most frequent keys", `SELECT _key, count(*) AS records\n${from}\nGROUP BY 1\nORDER BY 2 DESC\nLIMIT 10`],
  ];
}

/**
 * Lists the streams that the caller can read. The chosen one shows its examples.
 * @param {string} chosen
 * @param {(sql: string) => void} use
 * @param {AbortSignal} signal
 */
export function streamList(chosen, use, signal) {
  const heading = h("h2", null, "Start from a stream");
  if (!can("streams:read"))
    return h(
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
  return h(
    "aside",
    { class: "sql-streams" },
    heading,
    h("div", null, searchBox("Search streams", "", find)),
    list.node,
  );
}
