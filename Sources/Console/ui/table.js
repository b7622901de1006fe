// Tables with sorting and expandable rows, and the controls that search and page through lists.
import { h } from "../core/dom.js";
import { withQuery } from "../core/router.js";
import { button } from "./basics.js";
import { icon } from "./icon.js";

/** @typedef {import("../core/dom.js").Child} Child */
/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {string} [period] The time that a count covers, which appears below the title.
 * @property {boolean} [numeric] Aligns the column to the right.
 * @property {boolean} [grow] Takes the remaining width, and shortens longer content with an ellipsis.
 * @property {boolean} [wrap] Lets long content use several lines.
 * @property {boolean} [secondary] Hides the column on a phone.
 * @property {boolean} [hideTitle] Leaves the title to screen readers, as for a column of buttons.
 * @property {string} [sort] Makes the column sortable by this name.
 */
/** @typedef {{by: string, descending: boolean, change: (by: string) => unknown}} Sort */
/**
 * @template Row
 * @typedef {object} Expansion
 * @property {(row: Row) => boolean} isOpen
 * @property {(row: Row) => unknown} toggle Must render the table again.
 * @property {(row: Row) => string} label Names the row for screen readers.
 * @property {(row: Row) => Child} render
 */

/**
 * @template Row
 * @param {{label: string, columns: (Column<Row> | false)[], rows: Row[], key: (row: Row) => string, sort?: Sort,
 *   expand?: Expansion<Row>}} options
 */
export function table({ label, columns: offered, rows, key, sort, expand }) {
  const columns = offered.flatMap(column => (column ? [column] : []));
  const colspan = columns.length + (expand ? 1 : 0);
  const classes = columns.map(
    column =>
      /** @type {const} */ (["numeric", "grow", "wrap", "secondary"]).filter(name => column[name]).join(" ") || null,
  );

  /** @param {Column<Row>} column @param {number} index */
  function heading({ title, period, hideTitle, sort: by }, index) {
    const isSorted = sort !== undefined && sort.by === by;
    const text = h("span", { class: hideTitle ? "visually-hidden" : null }, title);
    return h(
      "th",
      {
        scope: "col",
        class: classes[index],
        "aria-sort": isSorted ? (sort.descending ? "descending" : "ascending") : null,
      },
      sort && by
        ? h(
            "button",
            { type: "button", onclick: () => sort.change(by) },
            text,
            isSorted && icon(sort.descending ? "down" : "up"),
          )
        : text,
      period && h("div", { class: "period" }, period),
    );
  }

  /** @param {Row} row */
  function body(row) {
    const isOpen = expand?.isOpen(row) ?? false;
    /** @param {MouseEvent & {target: Element}} event */
    const onclick = event =>
      !event.target.closest("a, button, input") && !String(getSelection()) && expand?.toggle(row);
    return [
      h(
        "tr",
        { key: `row ${key(row)}`, class: expand ? "expandable" : null, onclick: expand && onclick },
        expand &&
          h(
            "td",
            { class: "toggle" },
            h(
              "button",
              {
                type: "button",
                "aria-expanded": isOpen,
                "aria-label": expand.label(row),
                onclick: () => expand.toggle(row),
              },
              icon("right"),
            ),
          ),
        columns.map((column, index) => h("td", { class: classes[index] }, column.cell(row))),
      ),
      isOpen &&
        h(
          "tr",
          { key: `details ${key(row)}`, class: "details" },
          h("td", { colspan }, h("div", null, expand?.render(row))),
        ),
    ];
  }

  return h(
    "div",
    { class: "table", role: "group", "aria-label": label, tabindex: 0 },
    h(
      "table",
      { "aria-label": label },
      h(
        "thead",
        null,
        h(
          "tr",
          null,
          expand && h("th", { scope: "col", class: "toggle" }, h("span", { class: "visually-hidden" }, "Details")),
          columns.map(heading),
        ),
      ),
      h("tbody", null, rows.map(body)),
    ),
  );
}

/**
 * For each page token that was offered, the token of the page before it. The API only pages forward.
 * @type {Map<string, string>}
 */
const previousTokens = new Map();

/**
 * Links that change the query parameter `page_token`.
 * @param {string} nextToken `next_page_token`
 * @param {Child} [summary]
 */
export function pager(nextToken, summary) {
  const current = new URLSearchParams(location.search).get("page_token") ?? "";
  if (previousTokens.size > 1000) previousTokens.clear();
  if (nextToken) previousTokens.set(nextToken, current);
  const previous = previousTokens.get(current);
  return h(
    "div",
    { class: "pager" },
    h("span", { class: "muted" }, summary),
    (current || nextToken) &&
      h(
        "nav",
        { class: "actions", "aria-label": "Pages" },
        button(
          current && previous === undefined ? "First page" : "Previous",
          withQuery({ page_token: previous ?? null }),
          { disabled: !current, small: true },
        ),
        button("Next", withQuery({ page_token: nextToken }), { disabled: !nextToken, small: true }),
      ),
  );
}

/**
 * A search field that calls `change` shortly after the user stops typing.
 * @param {string} label
 * @param {string} value
 * @param {(text: string) => unknown} change
 */
export function searchBox(label, value, change) {
  let timer = 0;
  const input = h("input", {
    type: "search",
    name: "search",
    class: "search",
    "aria-label": label,
    placeholder: label,
    value,
    maxlength: 255,
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    oninput() {
      clearTimeout(timer);
      timer = setTimeout(() => input.isConnected && change(input.value.trim()), 150);
    },
  });
  return input;
}
