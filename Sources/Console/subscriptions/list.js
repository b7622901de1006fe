// The list of subscriptions with their lag.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, duration } from "../core/format.js";
import { href, rememberQuery, withQuery } from "../core/router.js";
import { can } from "../core/session.js";
import { button, emptyState, pageHeader } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { listView, pageRequest } from "../ui/resource.js";
import { searchBox } from "../ui/table.js";
import { createSubscription } from "./form.js";
import { healthBadge, sum } from "./model.js";

/** @typedef {import("./model.js").Subscription} Subscription */

const unknown = () => h("span", { class: "muted" }, "–");

/** @type {import("../ui/table.js").Column<Subscription>[]} */
const COLUMNS = [
  { title: "Name", grow: true, cell: ({ name }) => h("a", { href: href("subscriptions", name), title: name }, name) },
  { title: "Status", cell: healthBadge },
  { title: "Stream", secondary: true, cell: ({ stream }) => h("div", { class: "clipped", title: stream }, stream) },
  { title: "Delivery", secondary: true, cell: ({ delivery }) => (delivery.type === "pull" ? "Pull" : "Webhook") },
  { title: "Lag", numeric: true, cell: ({ stats }) => (stats ? count(stats.backlog.records) : unknown()) },
  {
    title: "Time lag",
    numeric: true,
    secondary: true,
    cell: ({ stats }) => (stats?.backlog.oldest_age ? duration(stats.backlog.oldest_age) : unknown()),
  },
  {
    title: "In flight",
    numeric: true,
    secondary: true,
    cell: ({ stats }) => (stats ? count(stats.in_flight) : unknown()),
  },
  {
    title: "Dead letters",
    numeric: true,
    secondary: true,
    cell: ({ stats }) => (stats ? count(sum([stats.dead_letters, stats.dropped])) : unknown()),
  },
];

/** @param {import("../core/router.js").Route} route */
export function subscriptionList({ query, signal }) {
  let prefix = query.get("prefix") ?? "";
  const stream = query.get("stream") ?? "";
  const request = () => pageRequest("/v1/subscriptions", { stats: true, prefix, stream });
  const createButton = () =>
    can("subscriptions:manage") &&
    button("Create subscription", () => createSubscription(stream), { kind: "primary", icon: "plus" });
  const list = listView({
    signal,
    label: "Subscriptions",
    columns: COLUMNS,
    key: ({ name }) => name,
    load: attempt => call(request(), attempt),
    empty: () =>
      prefix
        ? emptyState("No matching subscriptions", `No name starts with “${prefix}”.`)
        : emptyState(
            "No subscriptions yet",
            "A subscription is a consumer group. It distributes a stream's records among workers or sends them to a webhook, and tracks the progress.",
            createButton(),
          ),
  });
  return [
    pageHeader({ title: "Subscriptions", actions: [curlButton(request), createButton()] }),
    h(
      "div",
      { class: "toolbar" },
      searchBox("Name starts with", prefix, text => {
        prefix = text;
        rememberQuery({ prefix, page_token: null });
        list.refresh();
      }),
      stream &&
        h(
          "div",
          { class: "row" },
          h("span", { class: "clipped muted" }, "Stream: ", stream),
          button("Show all", withQuery({ stream: null, page_token: null }), { small: true }),
        ),
    ),
    list.node,
  ];
}
