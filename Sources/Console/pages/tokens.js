// The list of API tokens, or one token.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { ago, bytes, count, fullTime } from "../core/format.js";
import { href, rememberQuery } from "../core/router.js";
import { caller, can, serverNow } from "../core/session.js";
import { LIMITS, createToken, editToken, pathOf, revokeToken, rotateToken } from "../tokens/dialogs.js";
import { describeScope } from "../tokens/scopes.js";
import { badge, button, emptyState, facts, pageHeader, section } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { watchProblems } from "../ui/problems.js";
import { REFERENCE_COLUMNS, referenceKey } from "../ui/related.js";
import { listView, pageRequest, resourcePage } from "../ui/resource.js";
import { searchBox, table } from "../ui/table.js";

/** @typedef {import("../tokens/dialogs.js").Token} Token */

const SCOPES_SHOWN = 3;

/** @param {Token} token */
function badges({ id, expires_at: expiry }) {
  return [
    expiry && Date.parse(expiry) <= serverNow() ? badge("Expired", "bad") : badge("Active", "good"),
    id === caller.name && [" ", badge("You", "info")],
  ];
}

/** @param {Token} token */
function scopeList({ scopes }) {
  return h(
    "div",
    { class: "row" },
    scopes.slice(0, SCOPES_SHOWN).map(scope => h("code", { class: "clipped", title: scope }, scope)),
    scopes.length > SCOPES_SHOWN && h("span", { class: "muted" }, `and ${scopes.length - SCOPES_SHOWN} more`),
  );
}

/** @param {import("../core/router.js").Route} route */
function tokenList({ query, signal }) {
  let prefix = query.get("prefix") ?? "";
  const request = () => pageRequest("/v1/tokens", { prefix });
  const createButton = () => button("Create token", createToken, { kind: "primary", icon: "plus" });
  const list = listView({
    signal,
    label: "Tokens",
    load: attempt => call(request(), attempt),
    key: (/** @type {Token} */ token) => token.id,
    columns: [
      { title: "Name", cell: ({ id }) => h("a", { class: "clipped", href: href("tokens", id), title: id }, id) },
      { title: "Status", cell: badges },
      { title: "Scopes", grow: true, secondary: true, cell: scopeList },
      { title: "Expires", secondary: true, cell: token => (token.expires_at ? ago(token.expires_at) : "Never") },
      { title: "Created", secondary: true, cell: token => ago(token.created_at) },
    ],
    empty: () =>
      prefix
        ? emptyState("No matching tokens", `No name starts with “${prefix}”.`)
        : emptyState(
            "No tokens yet",
            caller.authentication
              ? "A token lets a client use the API with the scopes that you choose."
              : "Authentication is off, so every client that can reach this server has full access. Creating the first token turns it on.",
            createButton(),
          ),
  });
  return [
    pageHeader({
      title: "Tokens",
      actions: [curlButton(request), createButton()],
      description: !can("streams:read", "_audit") && [
        "To see the audit log, use a token with the scope ",
        h("code", null, "streams:read:_audit"),
        ".",
      ],
    }),
    h(
      "div",
      { class: "toolbar" },
      searchBox("Name starts with", prefix, text => {
        prefix = text;
        rememberQuery({ prefix, page_token: null });
        list.refresh();
      }),
    ),
    list.node,
  ];
}

/** @param {Token} token */
function tokenDetails({ scopes, limits = {}, labels, secrets, expires_at: expiry, created_at: creation }) {
  return [
    section(
      { title: "Scopes" },
      table({
        label: "Scopes",
        rows: scopes,
        key: scope => scope,
        columns: [
          { title: "Scope", wrap: true, cell: scope => h("code", null, scope) },
          { title: "Permission", wrap: true, cell: describeScope },
        ],
      }),
    ),
    h(
      "div",
      { class: "panels" },
      section(
        { title: "Details" },
        h(
          "div",
          { class: "card" },
          facts([
            ["Created", fullTime(creation)],
            ["Expires", expiry ? fullTime(expiry) : "Never"],
            ["Current secret", ["Generated ", ago(secrets[0]?.created_at)]],
            secrets[1] && ["Previous secret", ["Expires ", ago(secrets[1].expires_at)]],
            Object.keys(labels).length > 0 && [
              "Labels",
              h(
                "pre",
                null,
                Object.entries(labels)
                  .map(pair => pair.join("="))
                  .join("\n"),
              ),
            ],
          ]),
        ),
      ),
      section(
        { title: "Limits" },
        h(
          "div",
          { class: "card" },
          facts(
            LIMITS.map(({ key, label, isSize }) => {
              const limit = limits[key];
              return [label, limit ? (isSize ? bytes : count)(limit) : "No limit"];
            }),
          ),
        ),
      ),
    ),
  ];
}

/**
 * The list stays available after the token is revoked, so it does not depend on the token's details.
 * @param {import("../core/router.js").Route} route
 */
function createdResources({ name, signal }) {
  const request = pageRequest(`${pathOf(name)}/resources`);
  return section(
    {
      title: "Created resources",
      description: "Revoking a token pauses its webhooks and destinations. Its other resources keep running.",
      actions: curlButton(request, { small: true }),
    },
    listView({
      signal,
      label: "Created resources",
      load: attempt => call(request, attempt),
      key: referenceKey,
      columns: REFERENCE_COLUMNS,
      empty: () => emptyState("No resources", "No existing resource names this token as its creator."),
    }).node,
  );
}

/** @param {import("../core/router.js").Route} route */
export default function tokens(route) {
  if (!route.name) return tokenList(route);
  /** @type {() => unknown} */
  const refresh = () => page.refresh();
  const request = { path: pathOf(route.name) };
  const page = resourcePage({
    route,
    request,
    parent: { title: "Tokens", href: href("tokens") },
    /** @returns {import("../core/dom.js").Child} */
    render: token => [problems.notices(), tokenDetails(token)],
    header: (token, etag) => ({
      badges: badges(token),
      actions: [
        curlButton(request),
        button("Edit", () => editToken(token, etag, refresh)),
        button("Rotate secret", () => rotateToken(token, refresh)),
        button("Revoke", () => revokeToken(token, etag), { kind: "danger" }),
      ],
    }),
  });
  const problems = watchProblems({ type: "token", name: route.name }, route.signal, page);
  return [page.nodes, createdResources(route)];
}
