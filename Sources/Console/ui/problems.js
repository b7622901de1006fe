// The button that performs a problem's action, and the problems on the page of one resource.
import { ApiError, call } from "../core/api.js";
import { poll, sleep } from "../core/connection.js";
import { h } from "../core/dom.js";
import { loadProblems } from "../core/problems.js";
import { href, navigate } from "../core/router.js";
import { can } from "../core/session.js";
import { button, notice, toast, withCode } from "./basics.js";
import { confirmDialog } from "./dialog.js";
import { RESOURCE_TYPES, referenceKey } from "./related.js";

/** @typedef {{method: string, path: string, body?: object}} ActionRequest */
/**
 * @typedef {object} Problem
 * @property {string} kind
 * @property {"critical" | "warning"} severity
 * @property {import("./related.js").Reference} resource
 * @property {string} since
 * @property {string} message
 * @property {string} next_step
 * @property {{name: string, destructive: boolean, requests: ActionRequest[]}} [action]
 */

/** The server caches the list of problems for about half a second. */
const CACHE_MS = 600;
const REFRESH_MS = 5000;

/** @type {Record<string, {title: string, done: string, consequence?: string} | undefined>} */
const ACTIONS = {
  resume: { title: "Resume", done: "Resumed" },
  retry: { title: "Retry now", done: "Retrying" },
  restart: { title: "Restart", done: "Restarted" },
  cancel_rebuild: {
    title: "Cancel rebuild",
    done: "Cancelled the rebuild of",
    consequence: "The view keeps its current statement.",
  },
  create_stream: { title: "Create stream", done: "Created the stream of" },
  skip: {
    title: "Skip and resume",
    done: "Resumed",
    consequence: "The window, record or gap that caused the failure will be missing from the results.",
  },
  reset: {
    title: "Reset",
    done: "Reset",
    consequence: "Its state is discarded, and it starts again with the records that its inputs still have.",
  },
  dismiss: { title: "Dismiss", done: "Dismissed the losses of", consequence: "The records are not recovered." },
  delete: { title: "Delete", done: "Deleted", consequence: "Its settings and state are deleted permanently." },
};

const DISMISS_DIFFERENCES = {
  title: "Dismiss",
  done: "Dismissed the differences of",
  consequence: "The copy is not repaired.",
};

const DISMISS_COPIES = {
  title: "Dismiss",
  done: "Dismissed the remaining copies of",
  consequence: "The copies of the erased keys are no longer listed, but they are not erased.",
};

/** @type {Record<string, string | undefined>} */
const RIGHTS = {
  streams: "streams:manage",
  queries: "queries:manage",
  views: "queries:manage",
  subscriptions: "subscriptions:manage",
  connectors: "connectors:admin",
};

/**
 * Whether a request stays within the API, also after the browser has resolved any `..`, and the caller may send it.
 * @param {ActionRequest} request
 */
function maySend({ method, path }) {
  if (!path.startsWith("/v1/")) return false;
  const { pathname, searchParams } = new URL(path, location.origin);
  const [, collection, name] = /^\/v1\/(\w+)\/?([^/:]*)/.exec(pathname) ?? [];
  if (!collection) return false;
  if (collection === "problems") {
    const page = RESOURCE_TYPES[searchParams.get("type") ?? ""]?.page ?? "";
    return can(RIGHTS[page] ?? "admin", searchParams.get("name") ?? "");
  }
  if (pathname.endsWith("/erasures:dismiss")) return can("streams:erase", name);
  if (collection === "inboxes") return can("streams:append") || can("streams:manage");
  // Running a statement also requires access to its streams. The path names only the output of a view.
  const runsStatement = RIGHTS[collection] === "queries:manage" && method !== "DELETE";
  if (runsStatement && !(can("streams:read") && can("streams:append", collection === "views" ? name : undefined)))
    return false;
  return can(RIGHTS[collection] ?? "admin", name);
}

/**
 * Returns the button for a problem's action, or null if the problem has none that the caller may perform. The requests
 * are sent in order, and the first error stops them.
 * @param {Problem} problem
 * @param {() => unknown} done Runs after a success, once the server's list of problems reflects it.
 */
export function actionButton({ kind, action, resource }, done) {
  if (!action?.requests.every(maySend)) return null;
  const { name, destructive, requests } = action;
  const isOfCopy = name === "dismiss" && resource.type === "connector";
  const isOfErasure = name === "dismiss" && kind === "erasure_incomplete";
  const usualWords = isOfErasure ? DISMISS_COPIES : ACTIONS[name];
  const words = (isOfCopy ? DISMISS_DIFFERENCES : usualWords) ?? { title: "Fix", done: "Changed" };
  const dismissed = isOfCopy ? "differences" : isOfErasure ? "remaining copies" : "losses";
  const subject = `${resource.type} ${resource.name}`;
  /** @param {import("./dialog.js").Send} send */
  const sendAll = async send => {
    for (const { method, path, body } of requests) await send({ method, path, body });
  };
  const finish = async () => {
    toast(`${words.done} the ${subject}.`);
    await sleep(CACHE_MS);
    await done();
  };
  const confirm = () =>
    confirmDialog({
      title: `${words.title}${name === "dismiss" ? ` the ${dismissed} of` : ""} the ${subject}?`,
      submitLabel: words.title,
      typeToConfirm: ["skip", "dismiss"].includes(name) ? undefined : resource.name,
      consequences: [
        words.consequence,
        name === "reset" && resource.type === "query" && "Its output stream receives those results a second time.",
        name === "reset" && resource.type === "connector" && "Records that it transfers again may be duplicated.",
        name === "delete" && resource.type === "view" && "Its rows are deleted, and everything that reads them stops.",
        requests.some(({ path }) => path.includes("replace=true")) && "All rows of the target table are replaced.",
        "This cannot be undone.",
        ...requests.map(({ method, path, body }) => [
          "The console sends ",
          h("code", null, `${method} ${path}`, body && ` ${JSON.stringify(body)}`),
          ".",
        ]),
      ],
      submit: (_values, _element, send) => sendAll(send),
      done: finish,
    });
  return button(words.title, destructive ? confirm : () => sendAll(call).then(finish), {
    small: true,
    kind: destructive ? "danger" : undefined,
    label: `${words.title}${name === "create_stream" ? " for" : ""} ${subject}`,
  });
}

/**
 * Keeps the problems of one resource current. They load separately, so that a slow node does not delay the page.
 * @param {import("./related.js").Reference} resource
 * @param {AbortSignal} signal
 * @param {{redraw: () => unknown, refresh: () => unknown}} page
 * @param {(problem: Problem) => Problem["action"]} [alternative] Returns a second action to offer.
 */
export function watchProblems(resource, signal, page, alternative) {
  /** @type {Problem[]} */
  let problems = [];
  async function load() {
    try {
      const { items } = await loadProblems(signal);
      problems = items.filter(problem => referenceKey(problem.resource) === referenceKey(resource));
      page.redraw();
    } catch (error) {
      // The page's own request reports an outage.
      if (!(error instanceof ApiError || signal.aborted)) console.error(error);
    }
  }
  poll(signal, REFRESH_MS, load);

  /** @param {Problem} problem */
  function nextStep(problem) {
    const done = () => {
      if (signal.aborted) return;
      if (problem.action?.name !== "delete") return Promise.all([load(), page.refresh()]);
      return navigate(href(RESOURCE_TYPES[resource.type]?.page ?? "overview"));
    };
    const buttons = [problem.action, alternative?.(problem)].map(action => actionButton({ ...problem, action }, done));
    // Shell commands stay collapsed, because the page has buttons and tabs for them.
    const advice = h("p", null, withCode(problem.next_step));
    if (!problem.next_step.includes("`millrace "))
      return [advice, buttons.some(Boolean) && h("p", { class: "row" }, buttons)];
    return [h("div", { class: "remedy" }, buttons, h("details", null, h("summary", null, "Next step"), advice))];
  }

  return {
    /**
     * The next step and the button for the problem of one kind, if the resource has it.
     * @param {string} kind
     */
    nextStep: kind => problems.filter(problem => problem.kind === kind).map(nextStep),
    /**
     * A notice for each problem.
     * @param {string[]} [omitted] The kinds that the page describes by itself.
     */
    notices: (omitted = []) =>
      problems
        .filter(({ kind }) => !omitted.includes(kind))
        .map(problem =>
          notice(
            problem.severity === "critical" ? "bad" : "warn",
            h("p", null, withCode(problem.message)),
            nextStep(problem),
          ),
        ),
  };
}
