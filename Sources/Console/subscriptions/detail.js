// One subscription: its header, warnings, headline numbers and tabs.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { ago, count, duration, plural } from "../core/format.js";
import { currentRoute, href } from "../core/router.js";
import { caller } from "../core/session.js";
import { neighbours } from "../pipeline/neighbours.js";
import { actionMenu } from "../ui/action-menu.js";
import { button, notice, stats, tabs, toast } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { watchProblems } from "../ui/problems.js";
import { resourcePage, retained } from "../ui/resource.js";
import { trendCharts } from "../ui/trend.js";
import { deleteSubscription, pauseSubscription } from "./actions.js";
import { webhookCharts } from "./charts.js";
import { editSubscription } from "./form.js";
import { consumersPanel, deadLettersPanel, inFlightPanel, retriesPanel } from "./messages.js";
import { canManage, canRedeliver, healthBadge, isFailing, pathOf, streamLink, sum } from "./model.js";
import { seekSubscription } from "./seek.js";
import { summaryPanel } from "./summary.js";
import { attemptsPanel, showLink } from "./webhook.js";

/** @typedef {import("./model.js").Subscription} Subscription */

/** The kinds of problems that `warnings` describes. */
const DESCRIBED = [
  "subscription_stream_deleted",
  "subscription_disabled",
  "subscription_blocked",
  "webhook_failing",
  "records_missed",
  "filter_matches_nothing",
  "token_revoked",
];

/** @param {Subscription} subscription @param {ReturnType<typeof watchProblems>} [problems] */
export function warnings(subscription, problems) {
  const { name, state, disabled, status, webhook, revoked_token: revokedToken } = subscription;
  const isDown = webhook?.circuit !== "closed";
  return [
    state === "stream_replaced" &&
      notice(
        "bad",
        "The stream was deleted, so this subscription delivers nothing. Delete it, and create a new one if you need it.",
      ),
    disabled &&
      notice(
        "bad",
        "The server disabled delivery ",
        ago(disabled.at),
        `: ${disabled.reason.replace(/\.$/, "")}. Fix the cause, and then resume. No records are lost.`,
      ),
    revokedToken &&
      notice(
        "bad",
        "This webhook is paused because the token ",
        h("code", null, revokedToken),
        ", which configured it, was revoked. Check its URL before you resume it.",
      ),
    state === "paused" &&
      notice("info", "Delivery is paused. Records wait in the stream until you resume or retention deletes them."),
    status?.blocked_by &&
      notice("bad", `Delivery is blocked: ${status.blocked_by.detail}`, problems?.nextStep("subscription_blocked")),
    status?.warnings && notice("warn", `Check the filter. ${status.warnings.join(" ")}`),
    state === "active" &&
      webhook &&
      (isDown || isFailing(webhook)) &&
      notice(
        isDown ? "bad" : "warn",
        webhook.consecutive_failures <= 1
          ? "The last request failed"
          : `The last ${count(webhook.consecutive_failures)} requests failed`,
        webhook.last_error && `: ${webhook.last_error.error.replace(/\.$/, "")}`,
        ". ",
        isDown && "Delivery is suspended until a probe succeeds. ",
        canManage(subscription) &&
          h(
            "a",
            { href: href(currentRoute().page, name, { tab: "attempts", status: "failed" }) },
            "See the failed attempts",
          ),
        problems?.nextStep("webhook_failing"),
      ),
    problems?.notices(DESCRIBED),
    status &&
      status.counts.missed !== "0" &&
      notice("warn", `Retention or a trim deleted ${plural(status.counts.missed, "record")} before delivery.`),
    status &&
      status.replays.length > 0 &&
      notice(
        "info",
        `A replay is in progress, with ${plural(sum(status.replays.map(({ left }) => left)), "record")} left.`,
      ),
  ];
}

/** @param {Subscription} subscription */
function headline({ status, delivery, where, max_in_flight: limit }) {
  return (
    status &&
    stats([
      {
        label: "Lag",
        value: count(status.backlog.records),
        detail: where ? "before filtering" : "unsettled records",
      },
      {
        label: "Time lag",
        value: status.backlog.oldest_age ? duration(status.backlog.oldest_age) : "–",
        detail: "age of the oldest",
      },
      { label: "In flight", value: count(status.in_flight), detail: `limit ${count(limit)}` },
      delivery.type === "pull" && { label: "Consumers", value: count(status.consumers), detail: "in the last minute" },
      { label: "Acknowledged", value: count(status.counts.acked), detail: "since server start" },
      { label: "Redeliveries", value: count(status.counts.redeliveries), detail: "since server start" },
      {
        label: "Dead letters",
        value: count(sum([status.counts.dead_letters, status.counts.dropped])),
        detail: "since creation",
      },
    ])
  );
}

/** @param {Subscription} subscription @param {string} etag @param {() => Promise<unknown>} refresh */
function actions(subscription, etag, refresh) {
  const resume = async () => {
    await call({ method: "POST", path: pathOf(subscription, ":resume") });
    toast("Resumed delivery.");
    await refresh();
  };
  return [
    curlButton({ path: pathOf(subscription) }),
    canManage(subscription) &&
      subscription.state !== "stream_replaced" &&
      (subscription.state === "active"
        ? button("Pause", () => pauseSubscription(subscription, refresh), { icon: "pause" })
        : button("Resume", resume, { icon: "play", kind: "primary" })),
    canRedeliver(subscription) && [
      subscription.webhook && caller.authentication && button("Customer link", () => showLink(subscription)),
      button("Seek", () => seekSubscription(subscription, refresh)),
      button("Edit", () => editSubscription(subscription, etag, refresh)),
    ],
    canManage(subscription) &&
      actionMenu(button("Delete", () => deleteSubscription(subscription, etag), { kind: "danger" })),
  ];
}

/** @param {Subscription} subscription */
function panelsOf(subscription) {
  const isWebhook = subscription.delivery.type === "webhook";
  return [
    { id: "summary", title: "Summary", panel: null },
    ...(isWebhook && canManage(subscription) ? [{ id: "attempts", title: "Attempts", panel: attemptsPanel }] : []),
    ...(isWebhook ? [] : [{ id: "consumers", title: "Consumers", panel: consumersPanel }]),
    { id: "in_flight", title: "In flight", panel: inFlightPanel },
    { id: "retries", title: "Retries", panel: retriesPanel },
    { id: "dead_letters", title: "Dead letters", panel: deadLettersPanel },
  ];
}

/** @param {import("./list.js").Kind} kind @param {import("../core/router.js").Route} route */
export function subscriptionPage(kind, route) {
  const retain = retained(route.signal);
  /** @type {() => Promise<unknown>} */
  const refresh = () => page.refresh();
  const page = resourcePage({
    route,
    parent: { title: kind.title, href: href(kind.page) },
    request: { path: pathOf(route) },
    header: (/** @type {Subscription} */ subscription, etag) => ({
      badges: healthBadge(subscription),
      description: [
        subscription.delivery.type === "pull" ? "Pull subscription to " : "Webhook for ",
        streamLink(subscription.stream),
      ],
      actions: actions(subscription, etag, refresh),
    }),
    /** @returns {import("../core/dom.js").Child} */
    render(subscription) {
      const panels =
        subscription.state === "stream_replaced" ? panelsOf(subscription).slice(0, 1) : panelsOf(subscription);
      const { id, panel } = panels.find(one => one.id === route.query.get("tab")) ?? panels[0];
      const { status, webhook } = subscription;
      const trends = status && trendCharts(subscription, status.backlog.records, { Acknowledged: status.counts.acked });
      const charts = () => [
        status && webhook && canManage(subscription) && retain(signal => webhookCharts(subscription, signal)),
        trends,
      ];
      return [
        neighbours("subscription", subscription),
        warnings(subscription, problems),
        headline(subscription),
        tabs("Subscription", panels, id),
        panel ? retain(signal => panel(subscription, signal, refresh)) : summaryPanel(subscription, charts(), refresh),
      ];
    },
  });
  const problems = watchProblems({ type: "subscription", name: route.name }, route.signal, page);
  return page.nodes;
}
