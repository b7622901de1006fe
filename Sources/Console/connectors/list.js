// The list of connectors, and the choice of a type for a new one.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { ago, count } from "../core/format.js";
import { href, rememberQuery } from "../core/router.js";
import { button, emptyState, pageHeader, section } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { icon } from "../ui/icon.js";
import { allItems, listView, pageRequest } from "../ui/resource.js";
import { searchBox } from "../ui/table.js";
import { view } from "../ui/view.js";
import { stateBadge } from "./model.js";

/** @param {import("../core/router.js").Route} route */
export function connectorList({ query, signal }) {
  let prefix = query.get("prefix") ?? "";
  const request = () => pageRequest("/v1/connectors", { prefix });
  const createButton = () =>
    button("Create connector", href("connectors", "", { new: "choose" }), { kind: "primary", icon: "plus" });
  const captureButton = () => button("Capture a database", href("connectors", "", { new: "capture" }));
  const list = listView({
    signal,
    label: "Connectors",
    load: attempt => call(request(), attempt),
    key: (/** @type {import("./model.js").Connector} */ connector) => connector.name,
    columns: [
      { title: "Name", grow: true, cell: ({ name }) => h("a", { href: href("connectors", name), title: name }, name) },
      { title: "State", cell: stateBadge },
      { title: "Type", secondary: true, cell: ({ type }) => h("div", { class: "clipped", title: type }, type) },
      { title: "Schedule", secondary: true, cell: ({ schedule }) => h("div", { class: "clipped" }, schedule) },
      { title: "Records", period: "since server start", numeric: true, cell: ({ records }) => count(records) },
      { title: "Checkpoint", secondary: true, cell: ({ checkpoint }) => ago(checkpoint?.at) },
      { title: "Next run", secondary: true, cell: connector => ago(connector.next_run_at) },
    ],
    empty: () =>
      prefix
        ? emptyState("No matching connectors", `No name starts with “${prefix}”.`)
        : emptyState(
            "No connectors yet",
            "A connector imports records from another system into a stream, or exports a stream to one.",
            createButton(),
          ),
  });
  return [
    pageHeader({ title: "Connectors", actions: [curlButton(request), captureButton(), createButton()] }),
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

/** @param {import("../core/router.js").Route} route */
export function typeChooser({ signal }) {
  /** @param {{name: string, kind: string}[]} types @param {string} title @param {string} description */
  const group = (types, title, description) =>
    types.length > 0 &&
    section(
      { title, description },
      h(
        "div",
        { class: "choices" },
        types.map(({ name }) =>
          h("a", { class: "card", href: href("connectors", "", { new: name }) }, h("span", null, name), icon("right")),
        ),
      ),
    );
  return [
    pageHeader({
      title: "Choose a connector type",
      parent: { title: "Connectors", href: href("connectors") },
      actions: curlButton({ path: "/v1/connector_types" }),
    }),
    view({
      signal,
      everyMs: 0,
      load: attempt => allItems("/v1/connector_types", attempt),
      render: types => [
        group(
          types.filter(({ kind }) => kind === "source"),
          "Sources",
          "Import records into streams.",
        ),
        group(
          types.filter(({ kind }) => kind === "destination"),
          "Destinations",
          "Export a stream.",
        ),
        types.length === 0 &&
          emptyState("No connector types are registered", [
            "The operator chooses which programs the server may run. Put one file per type in a directory, and start the server with ",
            h("code", null, "--connectors DIRECTORY"),
            ".",
          ]),
      ],
    }).node,
  ];
}
