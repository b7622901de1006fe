// The row on a resource's page that links to its direct inputs and outputs.
import { call, path } from "../core/api.js";
import { poll } from "../core/connection.js";
import { h } from "../core/dom.js";
import { latestProblems } from "../core/problems.js";
import { href } from "../core/router.js";
import { canOpen } from "../core/shell.js";
import { icon } from "../ui/icon.js";
import { referenceKey, resourceHref, typeIcon, typeTitle } from "../ui/related.js";
import { linksOf } from "./links.js";

/** @typedef {import("../ui/related.js").Reference} Reference */
/** @typedef {{items: (Reference & {access: string[]})[], next_page_token?: string}} Users */

const SHOWN_MAX = 4;
const REFRESH_MS = 15_000;

/**
 * Returns an object that holds the current readers and writers of a stream. The page's own request reports an error.
 * @param {string} stream
 * @param {AbortSignal} signal
 * @param {() => unknown} redraw
 */
export function watchUsers(stream, signal, redraw) {
  /** @type {Users} */
  const users = { items: [] };
  const request = { path: path`/v1/streams/${stream}/resources`, query: { page_size: 100 }, isBackground: true };
  poll(signal, REFRESH_MS, async () => {
    const page = await call(request, signal).catch(() => null);
    Object.assign(users, page);
    if (page) redraw();
  });
  return users;
}

/** @param {Reference} resource */
function chip(resource) {
  const problem = latestProblems.items.find(one => referenceKey(one.resource) === referenceKey(resource));
  const url = resourceHref(resource);
  const label = `${typeTitle(resource)} ${resource.name}${problem ? ", which has a problem" : ""}`;
  const tone = !problem ? "neutral" : problem.severity === "critical" ? "bad" : "warn";
  return h(
    url ? "a" : "span",
    { key: referenceKey(resource), class: `chip ${tone}`, href: url, title: label, "aria-label": url && label },
    problem ? icon("warning") : typeIcon(resource),
    h("span", { class: "truncate" }, resource.name),
  );
}

/**
 * @param {string} type
 * @param {{name: string}} resource As the API returns it.
 * @param {Users} users For a stream or view, the result of `watchUsers`.
 */
export function neighbours(type, resource, users = { items: [] }) {
  const { name } = resource;
  const { inputs, outputs, deadLetters } = linksOf(type, resource);
  /** @param {string} title @param {string[]} streams @param {string} [access] */
  function side(title, streams, access = "") {
    const all = [
      ...streams.map(stream => ({ type: "stream", name: stream })),
      ...users.items.filter(user => user.access.includes(access) && !(user.type === type && user.name === name)),
    ];
    const more = `and ${users.next_page_token && access ? "at least " : ""}${all.length - SHOWN_MAX} more`;
    return (
      all.length > 0 &&
      h(
        "div",
        { key: title, class: "row", role: "group", "aria-label": `${title} (pipeline)` },
        h("span", { class: "muted" }, title),
        all.slice(0, SHOWN_MAX).map(chip),
        all.length > SHOWN_MAX && h("span", { class: "muted" }, more),
      )
    );
  }
  return h(
    "nav",
    { class: "neighbours small", "aria-label": "Neighbours" },
    side("Fed by", inputs, "write"),
    side("Feeds", outputs, "read"),
    side("Dead letters go to", deadLetters),
    canOpen("pipeline") &&
      h("a", { class: "row", href: href("pipeline", "", { type, name }) }, icon("pipeline"), "Show in pipeline"),
  );
}
