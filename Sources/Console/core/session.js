// The signed-in caller and its scopes.
import { ApiError, call, setBearerToken } from "./api.js";

/**
 * @typedef {object} Caller The response of `GET /v1/whoami`.
 * @property {boolean} authentication
 * @property {string | null} name
 * @property {string[]} scopes
 * @property {{version: string | null, mode: "standalone" | "cluster", node: string, time: string, tiering?: boolean,
 *   rehearsal?: boolean}} server
 */

/** @type {Caller} */
export let caller = {
  authentication: false,
  name: null,
  scopes: [],
  server: { version: null, mode: "standalone", node: "", time: "" },
};

/** Whether the session ends when the page is reloaded, because the browser cannot use the session cookie. */
export let isSessionTemporary = false;

/** Emits `change` after the caller or its scopes have changed, and `signin` after a successful sign-in. */
export const session = new EventTarget();

/** The credential of a customer's link. It moves from the URL to the storage of this tab, so that a reload works. */
export const link = location.pathname.startsWith("/console/endpoint/") && takeLink();

function takeLink() {
  if (location.hash.startsWith("#mrlink_")) sessionStorage.setItem(location.pathname, location.hash.slice(1));
  history.replaceState(null, "", location.pathname + location.search);
  addEventListener("hashchange", () => location.reload());
  const token = sessionStorage.getItem(location.pathname);
  setBearerToken(token ?? "");
  return token;
}

let clockOffsetMs = 0;

/**
 * The server's current time in milliseconds since 1970. Ages that use it are right even if this device's clock is not.
 */
export function serverNow() {
  return Date.now() + clockOffsetMs;
}

/**
 * Fetches the caller again.
 * @throws {ApiError}
 */
export async function refreshCaller() {
  const identity = () => JSON.stringify([caller.authentication, caller.name, caller.scopes, caller.server.mode]);
  const before = identity();
  caller = await call({ path: "/v1/whoami" });
  clockOffsetMs = Date.parse(caller.server.time) - Date.now();
  if (identity() !== before) session.dispatchEvent(new Event("change"));
}

/**
 * Whether the caller has a scope, such as `can("streams:read", "orders")` or `can("cluster:admin")`. Without `name`,
 * a scope for any name counts. This only decides what to show; the server enforces the scopes.
 * @param {string} right
 * @param {string} [name]
 */
export function can(right, name) {
  if (name === "_audit") return caller.scopes.includes(`${right}:_audit`);
  if (name === "_webhook_events") return !caller.authentication || caller.scopes.includes(`${right}:${name}`);
  return caller.scopes.some(scope => {
    if (scope === "admin" || scope === right) return true;
    if (!scope.startsWith(`${right}:`)) return false;
    const pattern = scope.slice(right.length + 1);
    return name === undefined || (pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : name === pattern);
  });
}

/**
 * Exchanges a token for a session cookie, which scripts cannot read.
 * @param {string} token
 * @throws {ApiError}
 */
export async function signIn(token) {
  const headers = { Authorization: `Bearer ${token}` };
  // Browsers use the cookie only over TLS and on localhost. The server refuses to issue it to a foreign origin, which
  // includes a proxy that is not in `cors-origins`. The token then stays in this page's memory.
  const hasCookie = await call({ method: "PUT", path: "/console/session", headers }).then(
    () => isSecureContext,
    error => {
      if (error instanceof ApiError && error.status === 403) return false;
      throw error;
    },
  );
  isSessionTemporary = !hasCookie || (await fetch("/v1/whoami", { cache: "no-store" })).status === 401;
  setBearerToken(isSessionTemporary ? token : "");
  await refreshCaller();
  session.dispatchEvent(new Event("signin"));
}

/**
 * Ends the session and reloads the page, which discards everything that it has shown.
 * @throws {ApiError}
 */
export async function signOut() {
  if (!isSessionTemporary) await call({ method: "DELETE", path: "/console/session" });
  try {
    sessionStorage.clear();
  } finally {
    location.reload();
  }
}
