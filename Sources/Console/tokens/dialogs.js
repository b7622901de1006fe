// The dialogs that create, edit, rotate and revoke a token.
import { ApiError, call, path } from "../core/api.js";
import { mergePatch } from "../core/documents.js";
import { h } from "../core/dom.js";
import { plural } from "../core/format.js";
import { href, navigate } from "../core/router.js";
import { caller, refreshCaller, serverNow, signIn } from "../core/session.js";
import { notice, toast } from "../ui/basics.js";
import { confirmDialog, dialog, formDialog } from "../ui/dialog.js";
import { FieldError, field } from "../ui/form.js";
import { conditional, integerFrom, nameField, nameFrom, showSections, timeField, timeFrom } from "../ui/inputs.js";
import { pairsField } from "../ui/pairs.js";
import { REFERENCE_COLUMNS, referenceKey } from "../ui/related.js";
import { showSecret } from "../ui/secret.js";
import { table } from "../ui/table.js";
import { scopeEditor } from "./scopes.js";

/**
 * @typedef {object} Token
 * @property {string} id
 * @property {string[]} scopes
 * @property {string | null} expires_at
 * @property {Record<string, string>} labels
 * @property {Record<string, string | number | null>} [limits]
 * @property {string} created_at
 * @property {{created_at: string, expires_at: string | null}[]} secrets
 * @property {import("../ui/related.js").Reference[]} [resources] The first 100 resources that the token created.
 * @property {boolean} [more_resources]
 */

const DAY_MS = 86_400_000;

export const LIMITS = [
  { key: "requests_per_second", label: "Requests per second" },
  { key: "bytes_per_second", label: "Bytes per second", isSize: true },
  { key: "live_connections", label: "Live connections" },
  { key: "streams", label: "Streams" },
  { key: "queries", label: "Queries and views" },
  { key: "stored_bytes", label: "Stored bytes", isSize: true },
];

/** @param {string} id */
export function pathOf(id) {
  return path`/v1/tokens/${id}`;
}

/** @param {string[]} scopes @param {Token} [stored] */
function settingsEditor(scopes, stored) {
  const editor = scopeEditor(scopes);
  const labels = pairsField({ title: "Labels", noun: "label", pointer: "/labels", initial: stored?.labels });
  /** @type {[string, string][]} */
  const expiries = [
    ["never", "Never"],
    ["7", "In 7 days"],
    ["30", "In 30 days"],
    ["365", "In 1 year"],
    ["time", "At a time"],
  ];
  if (stored?.expires_at) expiries.unshift(["keep", "Keep the current expiry"]);
  const node = showSections(
    h(
      "div",
      { class: "stack" },
      editor.node,
      h(
        "div",
        { class: "columns" },
        field({ name: "expires_at", label: "Expires", options: expiries }),
        conditional(
          "expires_at=time",
          timeField({ name: "time", label: "Expiry time", value: serverNow() + 30 * DAY_MS, required: true }),
        ),
      ),
      h(
        "details",
        null,
        h("summary", null, "Limits and labels"),
        h(
          "div",
          { class: "stack" },
          h(
            "div",
            { class: "columns" },
            LIMITS.map(({ key, label, isSize }) =>
              field({
                name: key,
                label,
                pointer: `/limits/${key}`,
                value: stored?.limits?.[key],
                placeholder: isSize ? "No limit, or such as 10MiB" : "No limit",
              }),
            ),
          ),
          labels.node,
        ),
      ),
    ),
  );

  /** @param {import("../ui/form.js").Values} values */
  function expiryFrom(values) {
    if (values.expires_at === "never") return null;
    if (values.expires_at === "keep") return stored?.expires_at;
    return values.expires_at === "time"
      ? timeFrom(values, "time")
      : new Date(serverNow() + Number(values.expires_at) * DAY_MS).toISOString();
  }

  /** @param {import("../ui/form.js").Values} values */
  const read = values => ({
    scopes: editor.read(values),
    expires_at: expiryFrom(values),
    labels: labels.read(),
    limits: Object.fromEntries(
      LIMITS.map(({ key, isSize }) => [
        key,
        isSize ? values[key].replace(/\s/g, "") || null : integerFrom(values, key),
      ]).filter(([, limit]) => limit !== null),
    ),
  });
  return { node, read };
}

/**
 * Shows a new secret.
 * @param {Token & {secret: string}} token
 * @param {boolean} isOwn Whether the console must continue with this secret.
 */
async function adoptSecret({ id, secret }, isOwn) {
  showSecret(`Secret of ${id}`, secret, [
    "Clients send it in the header ",
    h("code", null, "Authorization: Bearer SECRET"),
    ".",
  ]);
  if (isOwn)
    await signIn(secret).catch(error => toast(`Could not sign in with the new secret. ${error.message}`, "bad"));
}

export function createToken() {
  const isFirst = !caller.authentication;
  const settings = settingsEditor(isFirst ? ["admin", "streams:read:_audit"] : ["streams:read:"]);
  formDialog({
    title: "Create a token",
    submitLabel: "Create",
    body: [
      isFirst &&
        notice(
          "warn",
          "The first token turns on authentication, so every client without a token is rejected from then on. ",
          "It must have the scope ",
          h("code", null, "admin"),
          ". The console signs you in with it.",
        ),
      nameField(isFirst ? "admin" : "ci"),
      settings.node,
    ],
    request: values => ({
      method: "PUT",
      path: pathOf(nameFrom(values)),
      headers: { "If-None-Match": "*" },
      body: settings.read(values),
    }),
    async done(token) {
      await adoptSecret(token, isFirst);
      navigate(href("tokens", token.id));
    },
  });
}

/** @param {Token} token @param {string} etag @param {() => unknown} refresh */
export function editToken(token, etag, refresh) {
  const { id, scopes, expires_at: expiry, labels, limits = {} } = token;
  const settings = settingsEditor(scopes, token);
  formDialog({
    title: `Edit ${id}`,
    submitLabel: "Save",
    body: [
      id === caller.name && notice("warn", "You are signed in with this token, so changes also apply to this console."),
      settings.node,
    ],
    request: values => ({
      method: "PATCH",
      path: pathOf(id),
      headers: { "If-Match": etag },
      body: mergePatch({ scopes, expires_at: expiry, labels, limits }, settings.read(values)),
    }),
    async done() {
      toast("Saved the token.");
      await refreshCaller();
      await refresh();
    },
  });
}

/** @param {Token} token @param {() => unknown} refresh */
export function rotateToken({ id }, refresh) {
  const isOwn = id === caller.name;
  confirmDialog({
    title: `Rotate the secret of ${id}?`,
    submitLabel: "Rotate",
    consequences: [
      "The server generates a new secret and shows it once. The scopes do not change.",
      isOwn && "The console signs you in with the new secret.",
    ],
    body: field({
      name: "expire_after",
      label: "The current secret stays valid",
      value: "24h",
      hint: "Update the clients within this time.",
      options: [
        ["0s", "No, reject it now"],
        ["1h", "For 1 hour"],
        ["24h", "For 24 hours"],
        ["7d", "For 7 days"],
        ["30d", "For 30 days"],
      ],
    }),
    request: values => ({
      method: "POST",
      path: `${pathOf(id)}/secrets:rotate`,
      body: { expire_after: values.expire_after },
    }),
    async done(token) {
      await adoptSecret(token, isOwn);
      await refresh();
    },
  });
}

/**
 * Lists the webhooks and destinations that a revocation has paused or handed over.
 * @param {{count: number, paused?: Token["resources"], handed_over?: Token["resources"]}} result
 * @param {string} successor The token that took them over, or "".
 */
function showAffected({ count, paused, handed_over: handedOver }, successor) {
  const resources = plural(count, "resource");
  dialog(
    { title: handedOver ? `Handed ${resources} over to ${successor}` : `Paused ${resources}` },
    paused && h("p", null, "Check where each one sends records, and then resume or delete it."),
    table({
      label: "Webhooks and destinations",
      rows: paused ?? handedOver ?? [],
      key: referenceKey,
      columns: REFERENCE_COLUMNS,
    }),
  );
}

/**
 * The server protects the last admin token. Only its rejection reveals the checkboxes that override it.
 * @param {Token} token
 * @param {string} etag
 */
export function revokeToken({ id, resources = [], more_resources: hasMore }, etag) {
  const force = field({
    name: "force",
    type: "checkbox",
    label: "Revoke the last admin token anyway",
    hint: "The server keeps requiring authentication, even if no token remains.",
  });
  const disable = field({
    name: "disable_authentication",
    type: "checkbox",
    label: "Turn authentication off",
    hint: "Every client that can connect then has full access. No other token may exist.",
  });
  force.hidden = true;
  disable.hidden = true;
  const successor = field({
    name: "hand_over_to",
    label: "Hand over to",
    placeholder: "The name of another token",
    hint: "Optional. The webhooks and destinations keep running under that token.",
  });
  /** @param {import("../ui/form.js").Values} values */
  const request = values => ({
    method: "DELETE",
    path: pathOf(id),
    query: {
      force: values.force && true,
      disable_authentication: values.disable_authentication && true,
      hand_over_to: values.hand_over_to.trim(),
    },
    headers: { "If-Match": etag },
  });
  confirmDialog({
    title: "Revoke the token?",
    submitLabel: "Revoke",
    typeToConfirm: id,
    body: [successor, force, disable],
    request,
    consequences: [
      "Within one second, its clients are rejected and their open connections end. This cannot be undone.",
      "The webhooks and destinations that it has configured are paused, unless you hand them over.",
      resources.length > 0 && [
        "The token created ",
        h("strong", null, `${hasMore ? "more than " : ""}${plural(resources.length, "resource")}`),
        ". Its queries, views, pull subscriptions, sources and inboxes keep running, and its streams are kept. ",
        "If the token has leaked, review them and delete those that you do not trust.",
      ],
      id === caller.name && "You are signed in with this token, so you will be signed out.",
    ],
    submit: values =>
      call(request(values)).catch(error => {
        if (!(error instanceof ApiError && error.code === "last_admin")) throw error;
        force.hidden = false;
        disable.hidden = false;
        throw new FieldError(
          "force",
          "This is the last token with the scope admin. Without one, no token can manage tokens.",
        );
      }),
    async done(result, values) {
      toast(`Revoked the token ${id}.`);
      await refreshCaller().catch(() => {}); // A rejection leads to the sign-in page.
      navigate(href("tokens"));
      if (result) showAffected(result, values.hand_over_to.trim());
    },
  });
}
