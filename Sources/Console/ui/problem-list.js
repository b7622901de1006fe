// A compact list of problems, each with its action and a link to the page that fixes it.
import { h } from "../core/dom.js";
import { ago } from "../core/format.js";
import { href } from "../core/router.js";
import { can } from "../core/session.js";
import { canOpen } from "../core/shell.js";
import { badge, button, withCode } from "./basics.js";
import { actionButton } from "./problems.js";
import { RESOURCE_TYPES, typeTitle } from "./related.js";

/** @typedef {import("./problems.js").Problem} Problem */

/**
 * Returns the link to where a problem is fixed, if the caller can go there.
 * @param {Problem} problem
 */
function fixLink({ kind, resource: { type, name } }) {
  if (kind.startsWith("disk_") && canOpen("streams")) {
    return button("Review largest streams", href("streams", "", { sort: "bytes" }), { small: true });
  }
  const page = RESOURCE_TYPES[type]?.page;
  if (!page || !canOpen(page)) return null;
  if (page === "cluster") return button("Open cluster", href(page), { small: true });
  const attempts = can("subscriptions:manage", name) ? "attempts" : null;
  const tab = {
    webhook_failing: attempts,
    subscription_disabled: attempts,
    dead_letters: "dead_letters",
    stream_rejecting: "rejections",
    erasure_incomplete: "storage",
  }[kind];
  return button("Open", href(page, name, { tab }), { small: true, label: `Open ${type} ${name}` });
}

/** @param {Problem} problem @param {() => unknown} refresh */
function problemItem(problem, refresh) {
  const { kind, severity, resource, since, message } = problem;
  return h(
    "li",
    { key: `${kind} ${resource.type} ${resource.name}` },
    h(
      "div",
      { class: "problem-title" },
      severity === "critical" ? badge("Critical", "bad") : badge("Warning", "warn"),
      h("h3", { class: "truncate", title: resource.name }, `${typeTitle(resource)} ${resource.name}`),
      h("span", { class: "muted small" }, ago(since)),
    ),
    h("details", null, h("summary", null, withCode(message)), h("p", { class: "muted" }, withCode(problem.next_step))),
    h("div", { class: "actions" }, actionButton(problem, refresh), fixLink(problem)),
  );
}

/** @param {Problem[]} problems @param {() => unknown} refresh */
export function problemList(problems, refresh) {
  return h(
    "ul",
    { class: "problems card" },
    problems.map(problem => problemItem(problem, refresh)),
  );
}
