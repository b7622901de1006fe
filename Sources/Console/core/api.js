// The client for Millrace's HTTP API.
import { STALL_MS, childController, connection, reportLost, reportStall, sleep } from "./connection.js";
import { parse, stringify } from "./json.js";

/** @typedef {Record<string, string | number | boolean | null | undefined>} Query Null, undefined and "" are omitted. */
/**
 * @typedef {object} Request
 * @property {string} [method] The default is GET.
 * @property {string} path
 * @property {Query} [query]
 * @property {unknown} [body] Sent as JSON. Use a `RawJSON` and a Content-Type header to send other text as it is.
 * @property {Record<string, string>} [headers]
 * @property {boolean} [isBackground] Not retried under a rate limit, where it would compete with the user's requests.
 *   A 401 does not end the session, because the user may be replacing the token at that moment.
 */

const READ_TIMEOUT_MS = 30_000;
/** A rate-limited request is sent again this many times, if the server asks for a wait of at most `RETRY_AFTER_MAX_MS`. */
const RETRIES_MAX = 3;
const RETRY_AFTER_MAX_MS = 2000;
/** Replaces the server's message, which is about a header that the user has not written. */
const CONFLICT =
  "Another client changed this after you opened the form, so your change was not applied. " +
  "Select Cancel, and start again from the current settings.";

/** A problem document (RFC 9457) from the server, or one that describes a failure to reach it. */
export class ApiError extends Error {
  /** @param {{title: string, detail: string, code: string, status: number} & Record<string, any>} problem */
  constructor(problem) {
    super(problem.detail);
    this.problem = problem;
    this.code = problem.code;
    /** The HTTP status, or 0 if there was no response. */
    this.status = problem.status;
  }

  /** Whether the same request may succeed later. */
  get isTransient() {
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }

  /** Whether a read failed because a view or table is behind its inputs, so that `fresh=false` would succeed. */
  get isViewBehind() {
    return this.code === "view_stopped" || (this.status === 503 && this.message.includes("fresh=false"));
  }
}

/** The token of a sign-in for which the browser cannot use a cookie. It is never stored. */
let bearerToken = "";

/** @param {string} token */
export function setBearerToken(token) {
  bearerToken = token;
}

/**
 * A template tag that percent-encodes its values: path`/v1/streams/${name}`.
 * @param {TemplateStringsArray} parts
 * @param {...(string | number)} values
 */
export function path(parts, ...values) {
  return parts.reduce((result, part, index) => result + encodeURIComponent(values[index - 1]) + part);
}

/**
 * Returns the path with its query string.
 * @param {{path: string, query?: Query}} request
 */
export function target(request) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(request.query ?? {})) {
    if (value !== null && value !== undefined && value !== "") query.set(name, String(value));
  }
  return String(query) ? `${request.path}${request.path.includes("?") ? "&" : "?"}${query}` : request.path;
}

/**
 * Returns a copy of the request with further query parameters.
 * @param {Request} request
 * @param {Query} query
 * @returns {Request}
 */
export function withParameters(request, query) {
  return { ...request, query: { ...request.query, ...query } };
}

/**
 * Returns the headers of a request, without credentials.
 * @param {Request} request
 * @returns {Record<string, string>}
 */
export function headersOf({ body, headers = {} }) {
  const hasType = Object.keys(headers).some(name => name.toLowerCase() === "content-type");
  return body === undefined || hasType ? headers : { "Content-Type": "application/json", ...headers };
}

/** @param {Request} request */
function unreachable({ method = "GET" }) {
  reportLost();
  return new ApiError({
    status: 0,
    code: "unreachable",
    title: "Cannot reach the server",
    applied: method === "GET" ? "no" : "maybe",
    detail: "The server did not respond. Check that it is running.",
  });
}

/**
 * Sends a request and returns the successful response with its body unread. A request that a rate limit rejects had no
 * effect, so it is retried.
 * @param {Request} request
 * @param {AbortSignal} [signal]
 * @returns {Promise<Response>}
 * @throws {ApiError}
 */
export async function open(request, signal, retries = request.isBackground ? 0 : RETRIES_MAX) {
  const headers = new Headers(headersOf(request));
  const hasOwnToken = headers.has("Authorization");
  if (bearerToken && !hasOwnToken) headers.set("Authorization", `Bearer ${bearerToken}`);
  const body = request.body === undefined ? undefined : stringify(request.body);
  const stall = setTimeout(reportStall, STALL_MS);
  const response = await fetch(target(request), { method: request.method, headers, body, signal, cache: "no-store" })
    .catch(error => {
      throw signal?.aborted ? error : unreachable(request);
    })
    .finally(() => clearTimeout(stall));
  if (response.ok) return response;
  const problem = await response.json().catch(() => null);
  const waitMs = 1000 * Number(response.headers.get("Retry-After") ?? 1);
  if (problem?.code === "rate_limited" && retries > 0 && waitMs <= RETRY_AFTER_MAX_MS) {
    await sleep(waitMs, signal);
    return open(request, signal, retries - 1);
  }
  if (response.status === 401 && !hasOwnToken && !request.isBackground)
    connection.dispatchEvent(new Event("unauthenticated"));
  if (problem?.code === "revision_mismatch") problem.detail = CONFLICT;
  if (problem?.code === "already_exists" && headers.has("If-None-Match"))
    problem.detail = "This name is already in use. Choose another name.";
  if (typeof problem?.code === "string") throw new ApiError(problem);
  // Millrace always sends a problem document, so this response is from a proxy.
  if ([502, 503, 504].includes(response.status)) throw unreachable(request);
  throw new ApiError({
    status: response.status,
    code: "unexpected_response",
    title: "Unexpected response",
    detail: `The request failed with HTTP status ${response.status}. Check the proxy in front of the server.`,
  });
}

/**
 * Sends a request. `data` is the parsed body if that is JSON, and otherwise its text.
 * @param {Request} request
 * @param {AbortSignal} [signal]
 * @returns {Promise<{status: number, headers: Headers, data: any}>}
 * @throws {ApiError}
 */
export async function send(request, signal) {
  const attempt = childController(signal);
  const timer = (request.method ?? "GET") === "GET" ? setTimeout(() => attempt.abort(), READ_TIMEOUT_MS) : undefined;
  let response, text;
  try {
    response = await open(request, attempt.signal);
    text = await response.text();
  } catch (error) {
    const isNetworkFailure = response !== undefined || attempt.signal.aborted;
    throw isNetworkFailure && !signal?.aborted ? unreachable(request) : error;
  } finally {
    clearTimeout(timer);
    attempt.abort();
  }
  const isJSON = /^application\/([\w.]+\+)?json/.test(response.headers.get("Content-Type") ?? "");
  return { status: response.status, headers: response.headers, data: isJSON && text ? parse(text) : text };
}

/**
 * Returns the value for `If-Match`. A proxy that compresses responses marks their ETags as weak, which never match.
 * @param {Headers} headers
 */
export function etagOf(headers) {
  return headers.get("ETag")?.replace(/^W\//, "") ?? "*";
}

/**
 * Sends a request and returns its body.
 * @param {Request} request
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function call(request, signal) {
  return (await send(request, signal)).data;
}
