// Maps URLs of the form /console/PAGE/NAME?QUERY to pages, and changes them without reloading.
import { path, target } from "./api.js";

/**
 * @typedef {object} Route What the default export of a module in `pages/` receives. It returns the page's content.
 * @property {string} page
 * @property {string} name The resource in the URL, or "" for the page's list.
 * @property {URLSearchParams} query
 * @property {AbortSignal} signal Aborts when the user leaves this URL.
 */
/** @typedef {import("./api.js").Query} Query */

/** Emits `change` when the page for the current URL must be rendered. */
export const router = new EventTarget();

/**
 * Returns the URL of a page.
 * @param {string} page
 * @param {string} [name]
 * @param {Query} [query]
 */
export function href(page, name, query) {
  const base = page === "overview" ? "/console" : name ? path`/console/${page}/${name}` : path`/console/${page}`;
  return target({ path: base, query });
}

/**
 * Returns the current URL with some query parameters changed. Null removes one.
 * @param {Query} changes
 */
export function withQuery(changes) {
  return target({
    path: location.pathname,
    query: { ...Object.fromEntries(new URLSearchParams(location.search)), ...changes },
  });
}

/**
 * Records state such as a search text in the URL, without rendering or adding a history entry.
 * @param {Query} changes
 */
export function rememberQuery(changes) {
  history.replaceState(null, "", withQuery(changes));
}

/**
 * Opens a URL of the console. Without an argument, renders the current page again.
 * @param {string} [url]
 */
export function navigate(url = location.href) {
  if (new URL(url, location.href).href !== location.href) history.pushState(null, "", url);
  router.dispatchEvent(new Event("change"));
}

/** Returns the current route, after rewriting `/` to the overview and `/?stream=NAME` to that stream. */
export function currentRoute() {
  if (["/", "/console"].includes(location.pathname)) {
    const { stream, ...query } = Object.fromEntries(new URLSearchParams(location.search));
    history.replaceState(
      null,
      "",
      stream?.trim() ? href("streams", stream.trim(), query) : href("overview", "", query),
    );
  }
  const [, , page = "overview", name = ""] = location.pathname.split("/");
  const query = new URLSearchParams(location.search);
  try {
    return { page, name: decodeURIComponent(name), query };
  } catch {
    return { page, name, query }; // The server rejects the malformed name with a clear error.
  }
}

/** Handles the browser's back and forward buttons, and plain clicks on links within the console. */
export function startRouter() {
  addEventListener("popstate", () => router.dispatchEvent(new Event("change")));
  document.addEventListener("click", event => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    if (!link || link.target || link.hasAttribute("download") || event.defaultPrevented) return;
    if (event.metaKey || event.ctrlKey || event.shiftKey || event.altKey) return;
    if (link.origin !== location.origin || !/^\/console(\/|$)/.test(link.pathname)) return;
    event.preventDefault();
    navigate(link.href);
  });
}
