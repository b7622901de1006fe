// A part of a page that loads data, keeps it current, and has loading and error states.
import { ApiError } from "../core/api.js";
import { childController, poll, sleep, whenActive } from "../core/connection.js";
import { h, stateful, uniqueID, update } from "../core/dom.js";
import { button, notice, withCode } from "./basics.js";
import { icon } from "./icon.js";

/** @typedef {import("../core/dom.js").Child} Child */

export function loadingState() {
  return h(
    "div",
    { class: "loading", role: "status" },
    h("span", { class: "visually-hidden" }, "Loading…"),
    h("i"),
    h("i"),
    h("i"),
  );
}

/** @param {unknown} error @param {() => unknown} [retry] */
export function errorState(error, retry) {
  const problem = error instanceof ApiError ? error.problem : null;
  return h(
    "div",
    { class: "state failed", key: "failed", role: "alert" },
    icon("warning"),
    h("h2", null, problem?.title ?? "Something went wrong"),
    h("p", { class: "muted" }, withCode(error instanceof Error ? error.message : String(error))),
    retry && button("Try again", retry),
    problem?.request_id &&
      problem.status >= 500 &&
      h("p", { class: "muted small" }, "Request ID ", h("code", null, problem.request_id)),
  );
}

/**
 * Shows `render(await load())`, and repeats that every `everyMs` while the tab is visible. With `everyMs: 0`, it loads
 * once, but still retries transient errors. A transient error keeps the previous data on screen, with a warning.
 *
 * The result of `render` is applied with `update`, so keep form controls outside the view. `refresh` loads the data
 * now, and `redraw` renders the same data again.
 * @template Data
 * @param {{signal: AbortSignal, load: (signal: AbortSignal) => Promise<Data>, render: (data: Data) => Child, everyMs?:
 *   number | (() => number)}} options
 */
export function view({ signal, load, render, everyMs = 5000 }) {
  const node = stateful(uniqueID(), h("div", { class: "view" }, loadingState()));
  /** @type {{data: Data} | null} */
  let loaded = null;
  /** @type {unknown} */
  let failure = null;
  let loading = new AbortController();

  function redraw() {
    // The connection banner already reports an unreachable server.
    const warning =
      failure instanceof ApiError &&
      failure.status !== 0 &&
      notice("warn", `This data may be out of date. ${failure.message}`);
    if (loaded) update(node, warning, render(loaded.data));
    else if (failure) update(node, errorState(failure, refresh));
  }

  async function refresh() {
    loading.abort();
    const attempt = (loading = childController(signal));
    try {
      const data = await load(attempt.signal);
      if (attempt.signal.aborted) return;
      [loaded, failure] = [{ data }, null];
      redraw();
    } catch (error) {
      if (attempt.signal.aborted) return;
      if (!(error instanceof ApiError)) console.error(error);
      if (!(error instanceof ApiError && error.isTransient)) loaded = null;
      failure = error;
      redraw();
    }
  }

  async function loadOnce() {
    for (await refresh(); failure instanceof ApiError && failure.isTransient && !signal.aborted; await refresh()) {
      await sleep(3000, signal);
      await whenActive(signal);
    }
  }

  if (everyMs) poll(signal, everyMs, refresh);
  else loadOnce();
  return { node, refresh, redraw };
}
