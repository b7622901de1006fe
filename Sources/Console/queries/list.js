// The list of queries or of views, with their state and lag.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count } from "../core/format.js";
import { href, rememberQuery } from "../core/router.js";
import { can } from "../core/session.js";
import { button, emptyState, pageHeader } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { listView, pageRequest } from "../ui/resource.js";
import { searchBox } from "../ui/table.js";
import { createDialog } from "./form.js";
import { COUNT_PERIOD, VIEW, known, stateBadge, stateSize } from "./model.js";

/** @param {string} text */
const clipped = text => h("div", { class: "clipped", title: text }, text);

/**
 * @param {import("./model.js").Kind} kind
 * @returns {import("../ui/table.js").Column<import("./model.js").Query>[]}
 */
function columns(kind) {
  return [
    { title: "Name", grow: true, cell: ({ name }) => h("a", { href: href(kind.page, name), title: name }, name) },
    { title: "Status", cell: stateBadge },
    { title: "Inputs", secondary: true, cell: ({ inputs }) => clipped(inputs.join(", ")) },
    kind === VIEW
      ? { title: "Rows", numeric: true, secondary: true, cell: view => known(stateSize(view).rows, count) }
      : { title: "Output", secondary: true, cell: ({ into }) => clipped(into) },
    { title: "Lag", numeric: true, cell: ({ lag }) => known(lag, count) },
    {
      title: "Rejected",
      period: COUNT_PERIOD,
      numeric: true,
      secondary: true,
      cell: query => known(query.records_rejected, count),
    },
    { title: "State size", numeric: true, secondary: true, cell: query => known(stateSize(query).bytes, bytes) },
  ];
}

/** @param {import("./model.js").Kind} kind @param {import("../core/router.js").Route} route */
export function listPage(kind, { query, signal }) {
  let prefix = query.get("prefix") ?? "";
  const request = () => pageRequest(`/v1/${kind.page}`, { prefix });
  const createButton = () =>
    can("queries:manage") &&
    button(`Create ${kind.noun}`, () => createDialog(kind, signal), { kind: "primary", icon: "plus" });
  const list = listView({
    signal,
    label: kind.title,
    columns: columns(kind),
    key: ({ name }) => name,
    load: attempt => call(request(), attempt),
    empty: () =>
      prefix
        ? emptyState(`No matching ${kind.page}`, `No name starts with “${prefix}”.`)
        : emptyState(`No ${kind.page} yet`, kind.purpose, createButton()),
  });
  return [
    pageHeader({ title: kind.title, actions: [curlButton(request), createButton()] }),
    h(
      "div",
      { class: "toolbar" },
      searchBox("Name starts with", prefix, text => {
        prefix = text;
        rememberQuery({ prefix, page_token: null });
        list.refresh();
      }),
    ),
    list.node,
  ];
}
