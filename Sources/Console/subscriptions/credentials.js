// The form fields and the summary of a webhook's credentials.
import { h } from "../core/dom.js";
import { field } from "../ui/form.js";
import { conditional } from "../ui/inputs.js";

/** @typedef {import("../ui/form.js").Values} Values */

/** @type {Record<string, string[]>} */
const AUTH_FIELDS = {
  basic: ["username", "password"],
  oauth2: ["token_url", "client_id", "client_secret", "client_auth", "scope", "audience"],
};
const TLS_FIELDS = ["certificate", "key", "ca"];

/**
 * Returns the text of the fields. A stored secret is `****`, which the server reads as "keep it".
 * @param {Record<string, any>} delivery
 * @returns {Values}
 */
export function credentialValues({ auth, tls, secret_url: isURLSecret }) {
  return {
    ...Object.fromEntries(Object.values(AUTH_FIELDS).flatMap(keys => keys.map(key => [key, auth?.[key] ?? ""]))),
    ...Object.fromEntries(TLS_FIELDS.map(key => [key, tls?.[key] ?? ""])),
    auth: auth?.type ?? "none",
    client_auth: auth?.client_auth ?? "basic",
    secret_url: isURLSecret ? "on" : "",
  };
}

/**
 * Returns the members of `delivery` that are in use.
 * @param {Values} values
 */
export function credentialsFrom(values) {
  const filled = (/** @type {string[]} */ keys) =>
    Object.fromEntries(
      keys.filter(key => values[key] || AUTH_FIELDS.basic.includes(key)).map(key => [key, values[key]]),
    );
  const tls = filled(TLS_FIELDS);
  return {
    ...(values.auth in AUTH_FIELDS && { auth: { type: values.auth, ...filled(AUTH_FIELDS[values.auth]) } }),
    ...(Object.keys(tls).length > 0 && { tls }),
    ...(values.secret_url && { secret_url: true }),
  };
}

/**
 * Adapts a merge patch of `delivery` to the server's rules.
 * @param {Record<string, any> | undefined} patch
 * @param {Values} values
 */
export function completeCredentials(patch, values) {
  if (patch?.secret_url === null) patch.secret_url = false;
  if (patch?.tls?.key) patch.tls.certificate = values.certificate;
}

/** @param {Values} values */
export function credentialFields(values) {
  /** @param {string} key @param {string} label @param {Partial<import("../ui/form.js").FieldOptions>} [options] */
  const auth = (key, label, options) =>
    field({ name: key, label, value: values[key], pointer: `/delivery/auth/${key}`, ...options });
  /** @param {string} key @param {string} label */
  const pem = (key, label) => auth(key, label, { type: "textarea", pointer: `/delivery/tls/${key}` });
  const secret = { type: "password", attributes: { autocomplete: "new-password" } };
  return [
    auth("secret_url", "Hide the URL's path, which is a secret for Slack, Discord and Teams", {
      type: "checkbox",
      pointer: "/delivery/secret_url",
    }),
    auth("auth", "Authentication", {
      pointer: "/delivery/auth",
      options: [
        ["none", "None"],
        ["basic", "Basic"],
        ["oauth2", "OAuth 2 client credentials"],
      ],
    }),
    conditional(
      "auth=basic",
      h("div", { class: "columns" }, auth("username", "User name"), auth("password", "Password", secret)),
    ),
    conditional(
      "auth=oauth2",
      auth("token_url", "Token URL"),
      h(
        "div",
        { class: "columns" },
        auth("client_id", "Client ID"),
        auth("client_secret", "Client secret", secret),
        auth("scope", "Scope"),
        auth("audience", "Audience"),
      ),
      auth("client_auth", "Send the client secret", {
        options: [
          ["basic", "With Basic authentication"],
          ["body", "In the request body"],
        ],
      }),
    ),
    pem("certificate", "Client certificate (PEM)"),
    pem("key", "Private key (PEM)"),
    pem("ca", "Additional CA certificates (PEM)"),
  ];
}

/**
 * Returns a summary, which is empty if the webhook has no credentials.
 * @param {Record<string, any>} delivery
 */
export function describeCredentials({ auth, tls }) {
  return [
    auth?.type === "basic" && `Basic, as ${auth.username}`,
    auth?.type === "oauth2" && `OAuth 2, as ${auth.client_id}`,
    tls?.certificate && "Client certificate",
    tls?.ca && "Private CA",
  ]
    .filter(Boolean)
    .join("; ");
}
