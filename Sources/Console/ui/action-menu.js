// The menu in a page header that holds the actions that cannot be undone.
import { h } from "../core/dom.js";
import { icon } from "./icon.js";

/** @param {Element} menu */
function closeAndFocus(menu) {
  menu.removeAttribute("open");
  menu.querySelector("summary")?.focus();
}

/** @param {Event} event */
function closeIfOutside({ target }) {
  const menu = document.querySelector(".action-menu[open]");
  if (target instanceof Node && !menu?.contains(target)) menu?.removeAttribute("open");
}

/** @param {KeyboardEvent & {currentTarget: HTMLDetailsElement}} event */
function onkeydown(event) {
  const menu = event.currentTarget;
  if (event.key === "Escape") closeAndFocus(menu);
  const items = [...menu.querySelectorAll("button")];
  const index = items.findIndex(item => item === event.target);
  const next = { ArrowDown: (index + 1) % items.length, ArrowUp: Math.max(index, 0) - 1 }[event.key];
  if (next === undefined) return;
  event.preventDefault();
  menu.open = true;
  items.at(next)?.focus();
}

/**
 * Returns a "More" button that reveals some actions, or null if there are none. The menu is a `details` element, so it
 * stays open while `update` refreshes the page.
 * @param {...(HTMLElement | false)} buttons
 */
export function actionMenu(...buttons) {
  if (!buttons.some(Boolean)) return null;
  return h(
    "details",
    { class: "action-menu", onkeydown },
    h("summary", { class: "button" }, "More", icon("expand")),
    // Safari would move the focus out of the menu, which closes it before the click arrives.
    h("div", { onmousedown: event => event.preventDefault() }, buttons),
  );
}

document.addEventListener("pointerdown", closeIfOutside);
document.addEventListener("focusin", closeIfOutside);
// The menu closes before the action runs, so that the action's dialog returns the focus to a visible control.
document.addEventListener(
  "click",
  ({ target }) => {
    const menu = target instanceof Element && target.closest("button")?.closest(".action-menu");
    if (menu) closeAndFocus(menu);
  },
  { capture: true },
);
