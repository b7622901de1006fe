// Line icons on a 16 by 16 grid.
import { svg } from "../core/dom.js";

const PATHS = {
  overview: "M1.5 8h3l2-5 3 10 2-5h3",
  pipeline: "M1.5 6h4v4h-4zm9-4h4v4h-4zm0 8h4v4h-4zm-5-2H8m2.5-4H8v8h2.5",
  streams: "M2 4h12M2 8h8M2 12h10",
  sql: "M2 3h12v10H2zm0 3.5h12M6.5 6.5V13",
  queries: "M2 3h12L9.5 8.5V13l-3-1.5v-3z",
  views: "M3 13.5V8m5 5.5v-11m5 11V6",
  subscriptions: "M2 8h4m0 0c3 0 2-4.5 5-4.5h3M6 8c3 0 2 4.5 5 4.5h3M6 8h8",
  webhooks: "M14 2 2 6.5l5 2.5 2.5 5zM7 9l7-7",
  inboxes: "M2 9l2-6h8l2 6v4H2zm0 0h3.5l1 2h3l1-2H14",
  connectors: "M6 2v3m4-3v3M4 5h8v3a4 4 0 0 1-8 0zm4 7v2.5",
  cluster: "M2.5 2.5h11v4.5h-11zm0 6.5h11v4.5h-11zM5 4.75h.01M5 11.25h.01",
  tokens: "M7.5 8.5 14 2m-2 2 2 2M8.5 10.75a3.25 3.25 0 1 1-6.5 0 3.25 3.25 0 0 1 6.5 0",
  audit: "M3.5 2h9v12h-9zM6 5.5h4M6 8h4m-4 2.5h2",
  reference: "M5 4.5 1.5 8 5 11.5m6-7L14.5 8 11 11.5M9 3 7 13",
  theme: "M13.5 9.5a6 6 0 1 1-7-7 5.5 5.5 0 0 0 7 7",
  leave: "M6.5 2.5h-4v11h4M11 5l3 3-3 3m3-3H6.5",
  menu: "M2 4h12M2 8h12M2 12h12",
  plus: "M8 3v10M3 8h10",
  edit: "m10.5 2.5 3 3-8 8h-3v-3zM9 4l3 3",
  trim: "M5.5 5.5 14 12M5.5 10.5 14 4M6 4.25a2 2 0 1 1-4 0 2 2 0 0 1 4 0m0 7.5a2 2 0 1 1-4 0 2 2 0 0 1 4 0",
  delete: "M2.5 4.5h11M6 4.5v-2h4v2m-6 0 .5 9h7l.5-9",
  close: "m4 4 8 8m0-8-8 8",
  check: "m3 8.5 3.5 3.5L13 4.5",
  warning: "M8 2 1.5 13.5h13zm0 4.5v3m0 2h.01",
  info: "M14 8A6 6 0 1 1 2 8a6 6 0 0 1 12 0M8 7.5V11m0-6h.01",
  copy: "M5.5 5.5h8v8h-8zm5-3h-8v8",
  terminal: "m3 4.5 3.5 3.5L3 11.5M8.5 12H13",
  download: "M8 2.5v8m-3-3 3 3 3-3M3 13.5h10",
  link: "m6 10 4-4M7 4.5l1-1a3.2 3.2 0 0 1 4.5 4.5l-1 1M9 11.5l-1 1A3.2 3.2 0 0 1 3.5 8l1-1",
  pause: "M5.5 3.5v9m5-9v9",
  play: "M4.5 3v10l8-5z",
  left: "M10 3.5 5.5 8l4.5 4.5",
  right: "M6 3.5 10.5 8 6 12.5",
  expand: "m4 6 4 4 4-4",
  up: "M8 13V3M4.5 6.5 8 3l3.5 3.5",
  down: "M8 3v10M4.5 9.5 8 13l3.5-3.5",
};

/** @typedef {keyof typeof PATHS} IconName */

/**
 * Screen readers skip the icon, so put text next to it.
 * @param {IconName} name
 */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": true }, svg("path", { d: PATHS[name] }));
}
