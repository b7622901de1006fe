// The list of all subscriptions and the list of webhooks, with their lag.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { count, duration } from "../core/format.js";
import { href, rememberQuery, withQuery } from "../core/router.js";
import { can } from "../core/session.js";
import { canOpen } from "../core/shell.js";
import { button, emptyState, pageHeader } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { listView, pageRequest } from "../ui/resource.js";
import { searchBox } from "../ui/table.js";
import { createSubscription } from "./form.js";
import { healthBadge, sum } from "./model.js";

/** @typedef {import("./model.js").Subscription} Subscription */
/**
 * @typedef {object} Kind One of the two lists.
 * @property {string} page
 * @property {string} title
 * @property {string} noun
 * @property {"pull" | "webhook"} delivery The default for a new subscription.
 * @property {string} purpose
 */

/** @type {Kind} */
export const SUBSCRIPTIONS = {
  page: "subscriptions",
  title: "Subscriptions",
  noun: "subscription",
  delivery: "pull",
  purpose:
    "A subscription is a consumer group. It distributes a stream's records among workers or sends them to a webhook, and tracks the progress.",
};

/** @type {Kind} */
export const WEBHOOKS = {
  page: "webhooks",
  title: "Webhooks",
  noun: "webhook",
  delivery: "webhook",
  purpose: "A webhook is a subscription that sends a stream's records to a URL, signs them, and retries failed requests.",
};

/** The API cannot filter by delivery, so a page of webhooks reads subscriptions until it reaches one of these limits. */
const SEARCH = { pageSize: 200, requestsMax: 5, webhooksWanted: 50 };

const unknown = () => h("span", { class: "muted" }, "–");
const clipped = (/** @type {string} */ text) => h("div", { class: "clipped", title: text }, text);

/** @type {(kind: Kind) => import("../ui/table.js").Column<Subscription>[]} */
const columns = kind => [
  { title: "Name", grow: true, cell: ({ name }) => h("a", { href: href(kind.page, name), title: name }, name) },
  { title: "Status", cell: healthBadge },
  { title: "Stream", secondary: true, cell: ({ stream }) => clipped(stream) },
  kind === WEBHOOKS
    ? { title: "Endpoint", secondary: true, cell: ({ delivery }) => clipped(delivery.url) }
    : { title: "Delivery", secondary: true, cell: ({ delivery }) => (delivery.type === "pull" ? "Pull" : "Webhook") },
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
    period: "since creation",
    numeric: true,
    secondary: true,
    cell: ({ stats }) => (stats ? count(sum([stats.dead_letters, stats.dropped])) : unknown()),
  },
];

/**
 * Returns a page of webhooks, which can be empty although a later page is not.
 * @param {import("../core/api.js").Request} request
 * @param {AbortSignal} signal
 */
async function loadWebhooks({ path, query }, signal) {
  /** @type {Subscription[]} */
  const items = [];
  const missing = [];
  let token = String(query?.page_token ?? "");
  for (let sent = 0; sent < SEARCH.requestsMax && items.length < SEARCH.webhooksWanted; sent += 1) {
    const page = await call({ path, query: { ...query, page_size: SEARCH.pageSize, page_token: token } }, signal);
    items.push(...page.items.filter((/** @type {Subscription} */ { delivery }) => delivery.type === "webhook"));
    missing.push(...(page.missing_nodes ?? []));
    token = page.next_page_token;
    if (!token) break;
  }
  return { items, next_page_token: token, missing_nodes: missing };
}

/** @param {Kind} kind @param {import("../core/router.js").Route} route */
export function subscriptionList(kind, { query, signal }) {
  let prefix = query.get("prefix") ?? "";
  const stream = query.get("stream") ?? "";
  const request = () => pageRequest("/v1/subscriptions", { stats: true, prefix, stream });
  const createButton = () =>
    can("subscriptions:manage") &&
    button(`Create ${kind.noun}`, () => createSubscription(kind, stream), { kind: "primary", icon: "plus" });
  const list = listView({
    signal,
    label: kind.title,
    columns: columns(kind),
    key: ({ name }) => name,
    load: attempt => (kind === WEBHOOKS ? loadWebhooks : call)(request(), attempt),
    empty(hasNext) {
      if (hasNext) return emptyState(`No ${kind.page} on this page`, "Select Next to search further.");
      if (request().query?.page_token) return emptyState(`No more ${kind.page}`, "This is the last page.");
      return prefix
        ? emptyState(`No matching ${kind.page}`, `No name starts with “${prefix}”.`)
        : emptyState(`No ${kind.page} yet`, kind.purpose, createButton());
    },
  });
  const description = kind === WEBHOOKS && [
    "Subscriptions that send records to a URL.",
    canOpen("inboxes") && [" To receive webhooks, use an ", h("a", { href: href("inboxes") }, "inbox"), "."],
  ];
  return [
    pageHeader({ title: kind.title, description, actions: [curlButton(request), createButton()] }),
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
