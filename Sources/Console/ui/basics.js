// Small components without state: buttons, badges, notices, headers, tabs, lists of facts and toasts.
import { h } from "../core/dom.js";
import { withQuery } from "../core/router.js";
import { icon } from "./icon.js";

/** @typedef {import("../core/dom.js").Child} Child */
/** @typedef {"neutral" | "info" | "good" | "warn" | "bad"} Tone */
/**
 * @typedef {object} ButtonOptions
 * @property {"primary" | "danger" | "quiet"} [kind]
 * @property {import("./icon.js").IconName} [icon]
 * @property {boolean} [small]
 * @property {boolean} [disabled]
 * @property {string} [label] The name for screen readers, if the text is absent or ambiguous.
 */

/**
 * A button, or a link that looks like one if `action` is a URL. While the promise of an action is pending, further
 * clicks are ignored. If it rejects, a toast shows the error.
 * @param {Child} text
 * @param {string | ((event: MouseEvent) => unknown)} action
 * @param {ButtonOptions} options
 * @returns {HTMLElement}
 */
export function button(text, action, { kind, icon: iconName, small, disabled, label } = {}) {
  const attributes = {
    class: ["button", kind, small && "small"].filter(Boolean).join(" "),
    "aria-label": label,
    title: text ? null : label,
  };
  const children = [iconName && icon(iconName), text];
  if (typeof action === "string") {
    return disabled
      ? h("button", { ...attributes, type: "button", disabled }, children)
      : h("a", { ...attributes, href: action }, children);
  }
  /** @param {MouseEvent & {currentTarget: HTMLElement}} event */
  const onclick = async event => {
    const element = event.currentTarget;
    if (pending.has(element)) return;
    pending.add(element);
    element.setAttribute("aria-busy", "true");
    try {
      await action(event);
    } catch (error) {
      if (error instanceof Error && error.name !== "AbortError") toast(error.message, "bad");
    } finally {
      pending.delete(element);
      element.removeAttribute("aria-busy");
    }
  };
  return h("button", { ...attributes, type: "button", disabled, onclick }, children);
}

/** @type {WeakSet<Element>} */
const pending = new WeakSet();

/** @param {Child} text @param {Tone} [tone] */
export function badge(text, tone = "neutral") {
  return h("span", { class: `badge ${tone}` }, text);
}

/**
 * A highlighted message within a page or dialog.
 * @param {Tone} tone
 * @param {...Child} children
 */
export function notice(tone, ...children) {
  const name = tone === "good" ? "check" : tone === "warn" || tone === "bad" ? "warning" : "info";
  return h("div", { class: `notice ${tone}` }, icon(name), h("div", null, children));
}

/**
 * Says that data is partial, or returns null.
 * @param {{node: string | null, reason: string}[] | undefined} nodes `missing_nodes`
 */
export function missingNodesNotice(nodes) {
  if (!nodes?.length) return null;
  const causes = nodes.map(
    ({ node, reason }) =>
      `${node ? `node ${node}` : "a node"} ${reason === "not_ready" ? "is not ready" : "did not respond"}`,
  );
  return notice("warn", `This data is incomplete, because ${[...new Set(causes)].join(" and ")}.`);
}

/**
 * Renders the `backticks` in a message from the server as code.
 * @param {string} text
 */
export function withCode(text) {
  return text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h("code", null, part) : part));
}

/**
 * The title row of a page.
 * @param {{title: Child, parent?: {title: string, href: string}, badges?: Child, description?: Child, actions?: Child}}
 *   parts
 */
export function pageHeader({ title, parent, badges, description, actions }) {
  return h(
    "div",
    { class: "page-header" },
    h(
      "div",
      { class: "page-title" },
      h(
        "div",
        { class: "row" },
        parent && h("a", { class: "parent", href: parent.href }, parent.title, icon("right")),
        h("h1", { tabindex: -1, title: typeof title === "string" && title.length > 40 ? title : null }, title),
        badges,
      ),
      description && h("p", { class: "muted" }, description),
    ),
    h("div", { class: "actions" }, actions),
  );
}

/**
 * A titled part of a page.
 * @param {{title: Child, description?: Child, actions?: Child}} header
 * @param {...Child} children
 */
export function section({ title, description, actions }, ...children) {
  return h(
    "section",
    { class: "section" },
    h(
      "div",
      { class: "section-header" },
      h("div", null, h("h2", null, title), description && h("p", { class: "muted" }, description)),
      h("div", { class: "actions" }, actions),
    ),
    children,
  );
}

/**
 * Links that set the query parameter `tab` and clear all others. The first tab is the default.
 * @param {string} label
 * @param {{id: string, title: Child}[]} items
 * @param {string} current
 */
export function tabs(label, items, current) {
  return h(
    "nav",
    { class: "tabs", "aria-label": label },
    items.map(({ id, title }, index) =>
      h(
        "a",
        { href: location.pathname + (index ? `?tab=${id}` : ""), "aria-current": id === current ? "page" : null },
        title,
      ),
    ),
  );
}

/**
 * Links that choose the value of one query parameter.
 * @param {string} label
 * @param {string} parameter
 * @param {[string, string][]} choices Values and titles.
 * @param {string} current
 */
export function segments(label, parameter, choices, current) {
  return h(
    "nav",
    { class: "segments", "aria-label": label },
    choices.map(([value, title]) =>
      h(
        "a",
        {
          href: withQuery({ [parameter]: value, page_token: null }),
          "aria-current": value === current ? "true" : null,
        },
        title,
      ),
    ),
  );
}

/**
 * Names and values. Entries that are false or null are left out.
 * @param {([Child, Child] | false | null | undefined)[]} entries
 */
export function facts(entries) {
  return h(
    "dl",
    { class: "facts" },
    entries.map(entry => entry && [h("dt", null, entry[0]), h("dd", null, entry[1])]),
  );
}

/**
 * A row of headline numbers.
 * @param {({label: string, value: Child, detail?: Child} | false | null | undefined)[]} items
 * @param {{inline?: boolean}} options `inline` shows them as a line of text, which leaves more room for the content.
 */
export function stats(items, { inline } = {}) {
  return h(
    "dl",
    { class: inline ? "inline-stats" : "stats" },
    items.map(
      item =>
        item &&
        h(
          "div",
          null,
          h("dt", null, item.label),
          h(
            "dd",
            null,
            h("span", { class: "stat" }, item.value),
            item.detail && h("span", { class: "muted" }, item.detail),
          ),
        ),
    ),
  );
}

/**
 * Explains why there is nothing to show, and offers the next step.
 * @param {string} title
 * @param {Child} text
 * @param {...Child} children
 */
export function emptyState(title, text, ...children) {
  return h("div", { class: "state" }, h("h2", null, title), h("p", { class: "muted" }, text), children);
}

/**
 * Announces the result of an action. An error stays until it is dismissed.
 * @param {Child} message
 * @param {Tone} [tone]
 */
export function toast(message, tone = "good") {
  const region = document.getElementById("toasts");
  const element = notice(tone, message);
  element.append(button(null, () => element.remove(), { icon: "close", kind: "quiet", small: true, label: "Dismiss" }));
  region?.append(element);
  if (region && region.children.length > 3) region.firstChild?.remove();
  if (tone !== "bad") setTimeout(() => element.remove(), 6000);
}

/**
 * Saves data as a file.
 * @param {BlobPart[]} parts
 * @param {string} fileName
 */
export function download(parts, fileName) {
  // The data's own content type could make the browser run it as a page of this origin.
  const url = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href: url, download: fileName }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
