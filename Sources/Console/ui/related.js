// Links to resources of any type, and to the tokens that created them.
import { h } from "../core/dom.js";
import { href } from "../core/router.js";
import { can } from "../core/session.js";
import { canOpen } from "../core/shell.js";
import { icon } from "./icon.js";

/** @typedef {{type: string, name: string}} Reference */

/**
 * For each type of resource, its title and the page that manages it.
 * @type {Record<string, {title: string, page: import("./icon.js").IconName} | undefined>}
 */
export const RESOURCE_TYPES = {
  stream: { title: "Stream", page: "streams" },
  subscription: { title: "Subscription", page: "subscriptions" },
  query: { title: "Query", page: "queries" },
  view: { title: "View", page: "views" },
  inbox: { title: "Inbox", page: "inboxes" },
  connector: { title: "Connector", page: "connectors" },
  token: { title: "Token", page: "tokens" },
  node: { title: "Node", page: "cluster" },
  nats_server: { title: "NATS server", page: "cluster" },
};

/** @param {Reference} resource */
export const typeTitle = ({ type }) => RESOURCE_TYPES[type]?.title ?? type;

/** @param {Reference} resource */
export const referenceKey = ({ type, name }) => `${type} ${name}`;

/** @param {Reference} resource */
export const typeIcon = ({ type }) => icon(RESOURCE_TYPES[type]?.page ?? "info");

/**
 * Returns the URL of a resource's page, or null if the caller cannot open it.
 * @param {Reference} resource
 */
export function resourceHref({ type, name }) {
  const page = RESOURCE_TYPES[type]?.page;
  if (type === "stream" && !["read", "append", "manage"].some(right => can(`streams:${right}`, name))) return null;
  return page && canOpen(page) ? href(page, name) : null;
}

/** @param {Reference} resource */
function resourceLink(resource) {
  const url = resourceHref(resource);
  return url ? h("a", { href: url, title: resource.name }, resource.name) : resource.name;
}

/** @type {import("./table.js").Column<Reference>[]} */
export const REFERENCE_COLUMNS = [
  { title: "Name", grow: true, cell: resourceLink },
  { title: "Type", cell: typeTitle },
];

/**
 * Links to a token's page if the caller can open it. The subject of a JWT has no page.
 * @param {string} creator `created_by`
 */
export function creatorLink(creator) {
  return canOpen("tokens") && !creator.startsWith("jwt:")
    ? h("a", { href: href("tokens", creator) }, creator)
    : creator;
}

/**
 * The entry for `facts` that names the creator, or null if the creator is unknown.
 * @param {{created_by?: string | null} & Record<string, unknown>} resource
 * @returns {[string, import("../core/dom.js").Child] | null}
 */
export function creatorFact({ created_by: creator }) {
  return creator ? ["Created by", creatorLink(creator)] : null;
}
