// The console's entry point: identifies the caller and renders the page for the current URL.
import { emptyState, pageHeader } from "../ui/basics.js";
import { errorState, loadingState } from "../ui/view.js";
import { ApiError } from "./api.js";
import { connection, reportLost, sleep } from "./connection.js";
import { replace } from "./dom.js";
import { currentRoute, router, startRouter } from "./router.js";
import { refreshCaller, session } from "./session.js";
import { PAGES, canOpen, main, mountShell, updateNavigation } from "./shell.js";

/** @type {"starting" | "signedOut" | "ready"} */
let phase = "starting";
let visit = new AbortController();
let renderedPath = "";

/** @param {import("./router.js").Route} route @returns {Promise<import("./dom.js").Child>} */
async function content(route) {
  if (phase === "signedOut") return (await import("./sign-in.js")).signInPage(start);
  const page = PAGES.find(({ id }) => id === route.page);
  if (!page) return [pageHeader({ title: "Page not found" }), emptyState("The console has no such page", "Choose a page from the menu.")];
  if (canOpen(page.id)) return (await import(`../pages/${page.id}.js`)).default(route);
  const scopes = page.needs.map(right => (page.name ? `${right}:${page.name}` : right)).join(" or ");
  return [pageHeader({ title: page.title }),
    emptyState("Your token cannot use this page", `It requires the scope ${scopes}. Sign out to use another token.`)];
}

/**
 * A browser never retries a module that failed to load, so only a reload recovers.
 * @param {unknown} error
 */
function failedPage(error) {
  if (error instanceof TypeError) {
    fetch("/livez", { cache: "no-store" }).then(({ ok }) => ok, () => false).then(isUp => {
      if (isUp) return console.error(error);
      connection.addEventListener("restored", () => location.reload());
      return reportLost();
    });
  }
  return [pageHeader({ title: "Cannot load this page" }), errorState(error, () => location.reload())];
}

async function render() {
  if (phase === "starting") return;
  visit.abort();
  visit = new AbortController();
  const route = { ...currentRoute(), signal: visit.signal };
  const focusedName = focusName(document.activeElement);
  for (const dialog of document.querySelectorAll("dialog")) if (!dialog.matches(".persistent")) dialog.close();
  updateNavigation(phase === "ready" ? route.page : null);
  const slow = setTimeout(() => route.signal.aborted || replace(main, loadingState()), 200);
  const children = await content(route).catch(error => (route.signal.aborted ? null : failedPage(error)));
  clearTimeout(slow);
  if (route.signal.aborted) return;
  replace(main, children);
  const title = phase === "ready" ? [route.name, PAGES.find(({ id }) => id === route.page)?.title] : ["Sign in"];
  document.title = [...title, "Millrace"].filter(Boolean).join(" · ");
  if (renderedPath === location.pathname) {
    const same = [...main.querySelectorAll("a, button, input, select")].find(control => focusName(control) === focusedName);
    if (same instanceof HTMLElement) same.focus({ preventScroll: true });
    else main.focus({ preventScroll: true });
  } else if (renderedPath) {
    scrollTo(0, 0);
    (main.querySelector("h1") ?? main).focus({ preventScroll: true });
  }
  if (phase === "signedOut") main.querySelector(/** @type {"input"} */ ("input[type=password]"))?.focus();
  renderedPath = location.pathname;
}

/**
 * Identifies a control across two renderings of a page.
 * @param {Element | null} control
 */
function focusName(control) {
  return control && `${control.nodeName} ${control.getAttribute("name") ?? control.textContent}`;
}

async function start() {
  for (phase = "starting"; phase === "starting";) {
    try {
      await refreshCaller();
      phase = "ready";
      render();
    } catch (error) {
      if (error instanceof ApiError && error.status === 401) return;
      replace(main, pageHeader({ title: "Millrace" }), errorState(error, () => location.reload()));
      await sleep(3000);
    }
  }
}

mountShell();
startRouter();
replace(main, loadingState());
router.addEventListener("change", render);
// A page may be showing a new token's secret, so a change of the caller updates only the navigation.
session.addEventListener("change", () => phase === "ready" && updateNavigation(currentRoute().page));
connection.addEventListener("restored", () => phase === "ready" && refreshCaller().catch(() => {}));
connection.addEventListener("unauthenticated", () => {
  if (phase === "signedOut") return;
  phase = "signedOut";
  render();
});
// Load the first page while the caller is being identified. `render` reports a failure.
if (PAGES.some(({ id }) => id === currentRoute().page)) import(`../pages/${currentRoute().page}.js`).catch(() => {});
start();
