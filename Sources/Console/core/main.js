// The console's entry point: identifies the caller and renders the page for the current URL.
import { emptyState, pageHeader } from "../ui/basics.js";
import { errorState, loadingState } from "../ui/view.js";
import { ApiError } from "./api.js";
import { connection, imported, sleep } from "./connection.js";
import { h, replace } from "./dom.js";
import { pollProblems } from "./problems.js";
import { currentRoute, router, startRouter } from "./router.js";
import { link, refreshCaller, session } from "./session.js";
import { PAGES, canOpen, main, mountShell, updateNavigation } from "./shell.js";

const LOADING_DELAY_MS = 250;

/** @type {"starting" | "signedOut" | "ready"} */
let phase = "starting";
let visit = new AbortController();
let signedIn = new AbortController();
let renderedPath = "";

/** @param {import("./router.js").Route} route @returns {Promise<import("./dom.js").Child>} */
async function content(route) {
  if (phase === "signedOut" && link) return pageHeader({ title: "This link has expired", description: "Request a new one." });
  if (phase === "signedOut") return (await imported(import("./sign-in.js"))).signInPage();
  if (route.page === "endpoint") return (await imported(import("../pages/endpoint.js"))).default(route);
  const page = PAGES.find(({ id }) => id === route.page);
  if (!page)
    return [
      pageHeader({ title: "Page not found" }),
      emptyState("The console has no such page", "Choose a page from the menu."),
    ];
  if (canOpen(page.id)) return (await imported(import(`../pages/${page.id}.js`))).default(route);
  const scopes = page.needs.map(right => (page.name ? `${right}:${page.name}` : right)).join(" or ");
  return [
    pageHeader({ title: page.title }),
    emptyState("Your token cannot use this page", `It requires the scope ${scopes}. Sign out to use another token.`),
  ];
}

/** @param {unknown} error */
function failedPage(error) {
  if (error instanceof TypeError) console.error(error);
  return [pageHeader({ title: "Cannot load this page" }), errorState(error, () => location.reload())];
}

/**
 * Resolves when no part of `page` is loading any more, or with `deadline`.
 * @param {Element} page
 * @param {Promise<void>} deadline
 */
async function whenLoaded(page, deadline) {
  if (!page.querySelector(".loading")) return;
  /** @type {MutationObserver | undefined} */
  let observer;
  await new Promise(resolve => {
    observer = new MutationObserver(() => page.querySelector(".loading") || resolve(null));
    observer.observe(page, { childList: true, subtree: true });
    deadline.then(resolve);
  });
  observer?.disconnect();
}

async function render() {
  if (phase === "starting") return;
  visit.abort();
  visit = new AbortController();
  const route = { ...currentRoute(), signal: visit.signal };
  const focusedName = focusName(document.activeElement);
  updateNavigation(phase === "ready" ? route.page : null);
  // The previous page stays until the next one has its data, so that a fast response causes no flicker.
  main.inert = true;
  const grace = sleep(renderedPath ? LOADING_DELAY_MS : 0, route.signal);
  let isBuilt = false;
  grace.then(() => isBuilt || route.signal.aborted || replace(main, loadingState()));
  const next = h("div", null, await content(route).catch(error => (route.signal.aborted ? null : failedPage(error))));
  isBuilt = true;
  await whenLoaded(next, grace);
  if (route.signal.aborted) return;
  replace(main, [...next.childNodes]);
  main.inert = false;
  const title = phase === "ready" ? [route.name, PAGES.find(({ id }) => id === route.page)?.title] : ["Sign in"];
  document.title = [...title, "Millrace"].filter(Boolean).join(" · ");
  if (renderedPath === location.pathname) {
    const same = [...main.querySelectorAll("a, button, input, select, textarea")].find(
      control => focusName(control) === focusedName,
    );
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
  for (phase = "starting"; phase === "starting"; ) {
    try {
      await refreshCaller();
      phase = "ready";
      signedIn.abort();
      signedIn = new AbortController();
      if (!link) pollProblems(signedIn.signal);
      render();
    } catch (error) {
      if (error instanceof ApiError && error.status === 401) return;
      main.inert = false;
      replace(
        main,
        pageHeader({ title: "Millrace" }),
        errorState(error, () => location.reload()),
      );
      await sleep(3000);
    }
  }
}

mountShell();
startRouter();
replace(main, loadingState());
router.addEventListener("change", () => {
  for (const dialog of document.querySelectorAll("dialog")) if (!dialog.matches(".persistent")) dialog.close();
  render();
});
session.addEventListener("change", () => phase === "ready" && updateNavigation(currentRoute().page));
session.addEventListener("signin", () => phase === "signedOut" && start());
connection.addEventListener("restored", () => phase === "ready" && refreshCaller().catch(() => {}));
connection.addEventListener("unauthenticated", () => {
  if (phase === "signedOut") return;
  phase = "signedOut";
  signedIn.abort();
  render();
});
// Load the first page while the caller is being identified. `render` reports a failure.
if (PAGES.some(({ id }) => id === currentRoute().page)) import(`../pages/${currentRoute().page}.js`).catch(() => {});
start();
