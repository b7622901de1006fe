// The frame around every page: navigation, the account, the theme and the connection banner.
import { badge, button, toast } from "../ui/basics.js";
import { icon } from "../ui/icon.js";
import { connection } from "./connection.js";
import { h, replace, update } from "./dom.js";
import { compact, plural } from "./format.js";
import { latestProblems, problemUpdates } from "./problems.js";
import { href } from "./router.js";
import { caller, can, isSessionTemporary, link, signOut } from "./session.js";
import { applyTheme, toggleTheme } from "./theme.js";

/**
 * The pages in the order of the navigation. Each has a module `pages/ID.js`.
 * @type {{id: import("../ui/icon.js").IconName, title: string, needs: string[], name?: string, types?: string[]}[]}
 * The caller must have one of the scopes in `needs`, if there are any, for the resource `name`. The menu counts the
 * problems of the resource types in `types`.
 */
export const PAGES = [
  { id: "overview", title: "Overview", needs: [] },
  { id: "pipeline", title: "Pipeline", needs: ["streams:read", "streams:append", "streams:manage"] },
  { id: "streams", title: "Streams", needs: ["streams:read", "streams:append", "streams:manage"], types: ["stream"] },
  { id: "sql", title: "SQL", needs: ["sql:run"] },
  { id: "queries", title: "Queries", needs: ["queries:manage"], types: ["query"] },
  { id: "views", title: "Views", needs: ["queries:manage", "streams:read"], types: ["view"] },
  {
    id: "subscriptions",
    title: "Subscriptions",
    needs: ["subscriptions:consume", "subscriptions:manage"],
    types: ["subscription"],
  },
  { id: "webhooks", title: "Webhooks", needs: ["subscriptions:consume", "subscriptions:manage"] },
  { id: "inboxes", title: "Inboxes", needs: ["streams:read", "streams:append", "streams:manage"], types: ["inbox"] },
  { id: "connectors", title: "Connectors", needs: ["connectors:admin"], types: ["connector"] },
  { id: "cluster", title: "Cluster", needs: ["cluster:admin"], types: ["node", "nats_server"] },
  { id: "tokens", title: "Tokens", needs: ["admin"] },
  { id: "audit", title: "Audit log", needs: ["streams:read"], name: "_audit" },
];

/**
 * Whether the caller can use a page.
 * @param {string} id
 */
export function canOpen(id) {
  return PAGES.some(
    page => page.id === id && (page.needs.length === 0 || page.needs.some(right => can(right, page.name))),
  );
}

export const main = h("main", { id: "main", tabindex: -1 });
const menu = h("div", { class: "menu", id: "menu" });
const banner = h("div", { class: "banner", role: "status" });
const menuCount = h("span", { class: "row" });
/** @type {string | null} */
let current = null;
const toggleMenu = () => setMenuOpen(menuButton.getAttribute("aria-expanded") !== "true");
const menuButton = button(["Menu", menuCount], toggleMenu, { icon: "menu", kind: "quiet" });

/**
 * On a phone, the navigation is behind a button.
 * @param {boolean} isOpen
 */
function setMenuOpen(isOpen) {
  menuButton.setAttribute("aria-expanded", String(isOpen));
}

export function mountShell() {
  applyTheme();
  menuButton.setAttribute("aria-controls", menu.id);
  setMenuOpen(false);
  /** @param {Event} event */
  const skip = event => {
    event.preventDefault();
    main.focus();
  };
  replace(
    document.body,
    h("a", { class: "skip", href: "#main", onclick: skip }, "Skip to content"),
    h(
      "header",
      { class: "sidebar" },
      h(
        "a",
        { class: "brand", href: link ? location.pathname : href("overview") },
        h("img", { src: "/console/assets/style/icon.svg", alt: "", width: 24, height: 24 }),
        "Millrace",
      ),
      menuButton,
      menu,
    ),
    h("div", { class: "content" }, banner, main),
    h("div", { class: "toasts", id: "toasts", role: "status" }),
  );
  connection.addEventListener("lost", () =>
    replace(
      banner,
      h(
        "p",
        null,
        icon("warning"),
        "Connection to the server lost. Reconnecting… The data on this page may be out of date.",
      ),
    ),
  );
  connection.addEventListener("restored", () => replace(banner));
  problemUpdates.addEventListener("change", drawMenu);
}

/** @param {string | null} page The open page, or null while no caller is signed in. */
export function updateNavigation(page) {
  current = link ? null : page;
  setMenuOpen(false);
  drawMenu();
}

/**
 * Returns the number of a page's problems as a badge, and as a description for screen readers.
 * @param {typeof PAGES[number]} page
 */
function problemCount({ id, types }) {
  const items = latestProblems.items.filter(({ resource }) => id === "overview" || types?.includes(resource.type));
  if (items.length === 0) return null;
  const total = id === "overview" ? latestProblems.total : items.length;
  const isPartial = id !== "overview" && latestProblems.total > latestProblems.items.length;
  const tone = items.some(({ severity }) => severity === "critical") ? "bad" : "warn";
  return {
    badge: h("span", { class: `badge ${tone}`, "aria-hidden": true }, compact(total), isPartial && "+"),
    text: (isPartial ? "At least " : "") + plural(total, "problem"),
  };
}

/** @param {typeof PAGES[number]} page */
function menuLink(page) {
  const { id, title } = page;
  const problems = problemCount(page);
  const attributes = { key: id, href: href(id), title: problems?.text, "aria-current": id === current ? "page" : null };
  return h("a", attributes, icon(id), title, problems?.badge);
}

function drawMenu() {
  update(menuCount, current !== null && problemCount(PAGES[0])?.badge);
  const leave = () => signOut().catch(error => toast(`Could not sign out. ${error.message}`, "bad"));
  update(
    menu,
    h(
      "nav",
      { "aria-label": "Main" },
      current !== null && PAGES.filter(({ id }) => canOpen(id)).map(menuLink),
      h("a", { class: "apart", href: "/docs" }, icon("reference"), "API reference"),
    ),
    h(
      "div",
      { class: "account" },
      button("Switch theme", toggleTheme, { icon: "theme", kind: "quiet" }),
      current !== null && [
        caller.authentication && button("Sign out", leave, { icon: "leave", kind: "quiet" }),
        h(
          "p",
          { class: "truncate", title: caller.name },
          caller.authentication ? `Signed in as ${caller.name}` : "Authentication is off",
        ),
        caller.server.rehearsal && h("p", null, badge("Rehearsal", "warn")),
        isSessionTemporary && h("p", null, "Reloading signs you out."),
        h(
          "p",
          { class: "truncate" },
          caller.server.mode === "cluster" ? `Node ${caller.server.node}` : "Single server",
          caller.server.version && ` · ${caller.server.version}`,
        ),
      ],
    ),
  );
}
