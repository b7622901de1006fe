// The Millrace client for browsers and Node.js 20 or later. It is one file, so that a page can import it directly.
//
// The sections are: errors, JSON, helpers, transport, appending, reading, consuming, live views, the client, webhooks.
// After a change, run `npm run types` to regenerate millrace.d.ts.

// MARK: Errors

/** @typedef {"no" | "maybe" | "yes"} Applied Whether a failed request took effect. */

/** The base class of this module's errors. Invalid arguments throw `TypeError` or `RangeError` instead. */
export class MillraceError extends Error {
  /** @param {string} code @param {string} message @param {{applied?: Applied, cause?: unknown}} details */
  constructor(code, message, { applied = "no", ...options } = {}) {
    super(message, options);
    this.name = new.target.name;
    /** The machine-readable error code. openapi.yaml lists the codes that the server returns. */
    this.code = code;
    /** Whether the request took effect. */
    this.applied = applied;
  }
}

/** No server responded in time, or the connection broke. */
export class Unreachable extends MillraceError {}
/** The `token` or `ticket` function failed or returned an invalid value. */
export class CredentialError extends MillraceError {}
/** A webhook's signature or timestamp is invalid. Respond with 401. */
export class WebhookVerificationError extends MillraceError {}

/** An error response (an RFC 9457 problem). */
export class Problem extends MillraceError {
  /** @param {Record<string, any>} document @param {number} [retryAfterMs] */
  constructor(document, retryAfterMs) {
    super(document.code, `${document.detail} (${document.status} ${document.code})`, { applied: document.applied });
    /** The complete response body. */
    this.document = document;
    this.status = Number(document.status);
    /** Whether the same request may succeed later. The client has already made all the retries that it could. */
    this.retryable = Boolean(document.retryable);
    /** The ID that identifies the request in the server's log. */
    this.requestId = String(document.request_id ?? "");
    this.retryAfterMs = retryAfterMs;
  }
}

/** The request is invalid (such as 400, 413 or 422). */
export class BadRequest extends Problem {}
/** The token or ticket is missing, invalid, revoked or expired (401). */
export class Unauthenticated extends Problem {}
/** The token does not permit this request (403). */
export class Forbidden extends Problem {}
/** The resource does not exist (404). */
export class NotFound extends Problem {}
/** The request conflicts with the state of the resource (409 or 412). */
export class Conflict extends Problem {}
/** The records at the reader's position were deleted by retention or a trim. */
export class Trimmed extends Problem {}
/** The cursor or subscription belongs to a stream that was deleted. */
export class StreamReplaced extends Problem {}
/** A rate limit or quota was exceeded (429). */
export class RateLimited extends Problem {}
/** The server failed or was unavailable (5xx). */
export class ServerError extends Problem {}

/** @type {Record<string, typeof Problem>} */
const PROBLEM_TYPES = {
  trimmed: Trimmed, stream_replaced: StreamReplaced,
  401: Unauthenticated, 403: Forbidden, 404: NotFound, 409: Conflict, 412: Conflict, 429: RateLimited,
};

/** @param {Record<string, any>} document @param {number} [retryAfterMs] */
function problem(document, retryAfterMs) {
  const type = PROBLEM_TYPES[document.code] ?? PROBLEM_TYPES[document.status];
  return new (type ?? (document.status >= 500 ? ServerError : BadRequest))(document, retryAfterMs);
}

/** @param {string} name */
const closedError = name => new MillraceError("closed", `The ${name} is closed. Create a new one.`);

// MARK: JSON

/** A JSON number that is too large for a double, such as 1e999. */
export class RawNumber {
  /** @param {string} text */
  constructor(text) {
    if (!/^-?(0|[1-9]\d*)(\.\d+)?(e[-+]?\d+)?$/i.test(text)) throw new TypeError(`"${text}" is not a JSON number.`);
    /** @readonly */
    this.text = text;
  }

  toString() {
    return this.text;
  }
}

let marker = "";
/** Returns the prefix of strings that stand in for numbers. It is random, so that no record can contain it. */
const numberMarker = () => (marker ||= randomId());

/**
 * Like `JSON.parse`, but returns an integer beyond 2^53 - 1 as a `bigint`, and an overflow as a `RawNumber`.
 * @param {string} text
 * @returns {any}
 */
export function parseJson(text) {
  if (!/(?:^|[:,[\s])-?(?:\d{16}|[\d.]+[eE]\+?\d{3})/.test(text)) return JSON.parse(text);
  const prefix = numberMarker();
  let isInString = false;
  const marked = text.replace(/\\.|"|-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?/g, token => {
    if (token === '"') isInString = !isInString;
    if (isInString || token.length < 5) return token;
    const isExact = /[.eE]/.test(token) ? Number.isFinite(Number(token)) : Number.isSafeInteger(Number(token));
    return isExact ? token : `"${prefix}${token}"`;
  });
  return JSON.parse(marked, (_, value) => {
    if (typeof value !== "string" || !value.startsWith(prefix)) return value;
    const token = value.slice(prefix.length);
    return /[.eE]/.test(token) ? new RawNumber(token) : BigInt(token);
  });
}

/**
 * Like `JSON.stringify`, but writes `bigint` and `RawNumber` exactly.
 * @param {unknown} value
 * @throws {TypeError} For values that `JSON.stringify` would silently replace, such as `NaN` or a `Map`.
 */
export function stringifyJson(value) {
  let prefix = "";
  const text = JSON.stringify(value, (_, member) => {
    if (typeof member === "bigint" || member instanceof RawNumber) return `${(prefix = numberMarker())}${member}`;
    if (typeof member === "number" && !Number.isFinite(member)) throw new TypeError(`JSON cannot store ${member}.`);
    const type = typeof member === "object" && member?.[Symbol.toStringTag];
    if (type && /^(Map|Set|Promise|Blob|File|ArrayBuffer|DataView|\w+\dArray)$/.test(type))
      throw new TypeError(`JSON cannot store a value of type ${type}. Convert it to an object, array or string.`);
    return member;
  });
  if (text === undefined) throw new TypeError(`JSON cannot store a value of type ${typeof value}.`);
  return prefix ? text.replace(new RegExp(`"${prefix}([^"]*)"`, "g"), "$1") : text;
}

// MARK: Helpers

/** @typedef {(AbortSignal | undefined)[]} Signals */

const ignore = () => {};
const now = () => performance.now();
/** @param {string} text */
const utf8 = text => new TextEncoder().encode(text);
/** @param {string} text */
const fromBase64 = text => Uint8Array.from(atob(text), character => character.charCodeAt(0));

/** @param {Uint8Array} bytes */
function toBase64(bytes) {
  let text = "";
  for (let start = 0; start < bytes.length; start += 8192)
    text += String.fromCharCode(...bytes.subarray(start, start + 8192));
  return btoa(text);
}

/** `crypto.randomUUID` is not available to pages that are served over plain HTTP. */
function randomId() {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), byte => byte.toString(16).padStart(2, "0")).join("");
}

/** @param {string} name @param {unknown} value @param {"string" | "function"} type */
function checkType(name, value, type) {
  if (typeof value !== type) throw new TypeError(`${name} must be a ${type}, not ${typeof value}.`);
}

/**
 * Checks each value that is not undefined.
 * @param {"string" | "function"} type
 * @param {object} values
 */
function checkOptional(type, values) {
  for (const [name, value] of Object.entries(values)) if (value !== undefined) checkType(name, value, type);
}

/**
 * The default maximum is the longest delay of a timer.
 * @param {string} name
 * @param {unknown} value
 */
function checkNumber(name, value, min = 0, max = 2 ** 31 - 1) {
  if (typeof value !== "number") throw new TypeError(`${name} must be a number, not ${typeof value}.`);
  if (!(value >= min && value <= max)) throw new RangeError(`${name} is ${value}, but must be from ${min} to ${max}.`);
}

/** @param {object} options The options that remain after the known ones have been taken. */
function rejectUnknown(options) {
  for (const name of Object.keys(options)) throw new TypeError(`The option "${name}" is not supported.`);
}

/** @type {Record<string, number>} */
const UNITS_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/**
 * Converts a duration of the API, such as `30s`.
 * @param {string} text
 */
function durationMs(text) {
  return [...text.matchAll(/(\d+)(\D+)/g)].reduce((sum, [, count, unit]) => sum + Number(count) * UNITS_MS[unit], 0);
}

/**
 * Percent-encodes a name or key for a URL path.
 * @param {string} name
 */
function segment(name) {
  checkType("A name", name, "string");
  if (/^\.{0,2}$/.test(name)) throw new TypeError(`"${name}" is not a valid name.`);
  return encodeURIComponent(name).replace(/[!'()*]/g, character => `%${character.charCodeAt(0).toString(16)}`);
}

/**
 * Returns the path of all rows of a view, or of one row.
 * @param {string} view
 * @param {unknown} [key]
 */
function rowsPath(view, key) {
  const path = `/v1/views/${segment(view)}/rows`;
  if (key === undefined) return path;
  return `${path}/${segment(typeof key === "string" && !/^\.{0,2}$/.test(key) ? key : stringifyJson(key))}`;
}

/**
 * @typedef {object} RowFilter
 * @property {string} [where] A SQL condition, such as `total > :limit`. A row that stops matching is removed.
 * @property {string} [select] SQL expressions, whose results replace each row.
 * @property {Record<string, unknown>} [params] The values for `:name` in `where` and `select`.
 */

/**
 * Returns the query parameters of a filter on rows.
 * @param {RowFilter} filter
 */
function rowQuery({ where, select, params }) {
  checkOptional("string", { where, select });
  return { where, select, params: params === undefined ? undefined : stringifyJson(params) };
}

/** @type {WeakMap<AbortSignal, Set<(reason: unknown) => void>>} */
const abortActions = new WeakMap();

/**
 * Calls `action` when a signal is aborted, until the returned function is called. Each signal gets only one listener,
 * because Node.js warns about more than ten.
 * @param {Signals} signals
 * @param {(reason: unknown) => void} action
 */
function onAbort(signals, action) {
  for (const signal of signals) {
    if (!signal) continue;
    if (signal.aborted) action(signal.reason);
    const actions = abortActions.get(signal) ?? new Set();
    if (!abortActions.has(signal)) signal.addEventListener("abort", () => actions.forEach(run => run(signal.reason)));
    abortActions.set(signal, actions.add(action));
  }
  return () => signals.forEach(signal => signal && abortActions.get(signal)?.delete(action));
}

/**
 * Waits for `promise`, or throws the reason of an aborted signal.
 * @template T
 * @param {Promise<T>} promise
 * @param {Signals} signals
 * @returns {Promise<T>}
 */
function abortable(promise, signals) {
  const result = deferred();
  promise.then(result.resolve, result.reject);
  return result.promise.finally(onAbort(signals, result.reject));
}

/** @param {number} delayMs @param {Signals} signals */
async function sleep(delayMs, signals = []) {
  const { promise, resolve } = deferred();
  const timer = setTimeout(resolve, delayMs);
  await abortable(promise, signals).finally(() => clearTimeout(timer));
}

/** @typedef {{promise: Promise<any>, resolve: (value: any) => void, reject: (error: unknown) => void}} Deferred */

/** Returns a promise whose rejection the application may ignore. */
function deferred() {
  const result = /** @type {Deferred} */ ({});
  result.promise = new Promise((resolve, reject) => Object.assign(result, { resolve, reject }));
  result.promise.catch(ignore);
  return result;
}

/** Wakes the tasks that wait for a change of state. */
class Condition {
  /** @type {Deferred | undefined} */
  #change;

  /** @param {() => unknown} isTrue */
  async until(isTrue) {
    while (!isTrue()) await (this.#change ??= deferred()).promise;
  }

  notify() {
    this.#change?.resolve(undefined);
    this.#change = undefined;
  }
}

/**
 * Returns the delay before a retry, with exponential backoff and jitter.
 * @param {number} failures
 * @param {unknown} error
 */
function backoffMs(failures, error, maxMs = 2000) {
  const requestedMs = error instanceof Problem ? error.retryAfterMs ?? 0 : 0;
  return Math.max(Math.min(50 * 2 ** failures, maxMs) * (0.5 + Math.random() / 2), requestedMs);
}

// MARK: Transport

/** The duration of a long poll. */
const WAIT_MS = 20_000;
/** Extra time after the server's timeout, because its response says whether the request took effect. */
const GRACE_MS = 2000;
/** How long a live read keeps a scarce connection. The server needs a second to report that a view has stopped. */
const TURN_MS = 1500;
/** A browser opens six HTTP/1.1 connections to a server. Live reads leave two of them for other requests. */
const [BROWSER_CONNECTIONS, LIVE_CONNECTIONS] = [6, 4];
const EVENT_LENGTH_MAX = 256 << 20;
/** The codes with which Node.js reports that a request was not sent. Browsers do not report a cause. */
const NOT_SENT = ["ECONNREFUSED", "ENOTFOUND", "EAI_AGAIN", "UND_ERR_CONNECT_TIMEOUT"];
const isBrowser = "document" in globalThis || "WorkerGlobalScope" in globalThis;

/**
 * The callbacks share one listener, because Node.js warns about more than ten.
 * @type {Set<() => void> | undefined}
 */
let exitCallbacks;

/**
 * Calls `callback` if Node.js exits before the returned function is called. Does nothing in a browser.
 * @param {() => void} callback
 */
function onProcessExit(callback) {
  if (!exitCallbacks) Reflect.get(globalThis, "process")?.on?.("exit", () => exitCallbacks?.forEach(call => call()));
  (exitCallbacks ??= new Set()).add(callback);
  return () => exitCallbacks?.delete(callback);
}

/** One attempt of a request. It must be closed. */
class Exchange {
  #controller = new AbortController();
  #decoder = new TextDecoder();
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #body;
  #unlink;
  #target;
  status = 0;
  headers = new Headers();
  /** Whether another live read may take over this connection. */
  isPreemptible = false;
  wasPreempted = false;
  /** @type {ConnectionPool | undefined} */
  pool;

  /** @param {URL} url @param {number} idleMs The limit for each wait for the server. @param {Signals} signals */
  constructor(url, idleMs, signals) {
    this.#target = url.origin + url.pathname; // The query can contain a ticket.
    this.idleMs = idleMs;
    this.#unlink = onAbort(signals, reason => this.#controller.abort(reason));
  }

  get signal() {
    return this.#controller.signal;
  }

  /** @param {URL} url @param {RequestInit} init */
  async start(url, init) {
    const request = fetch(url, { ...init, signal: this.signal, cache: "no-store", redirect: "manual" });
    const response = await this.#guard(request);
    [this.status, this.headers, this.#body] = [response.status, response.headers, response.body?.getReader()];
  }

  /** @param {string} type */
  hasType(type) {
    return this.headers.get("Content-Type")?.startsWith(type) ?? false;
  }

  /** Returns the next part of the body, or undefined at its end. */
  async #read() {
    const chunk = this.#body && (await this.#guard(this.#body.read())).value;
    return chunk && this.#decoder.decode(chunk, { stream: true });
  }

  async text() {
    let text = "";
    for (let part; (part = await this.#read()) !== undefined; ) text += part;
    return text;
  }

  /**
   * Yields server-sent events.
   * @returns {AsyncGenerator<{name: string, data: any, id?: string}, void>}
   */
  async *events() {
    /** @type {Record<string, string>} */
    let fields = {};
    let unfinished = "";
    for (let part; (part = await this.#read()) !== undefined; ) {
      const lines = part.split("\n");
      lines[0] = unfinished + lines[0];
      unfinished = lines.pop() ?? "";
      if (unfinished.length > EVENT_LENGTH_MAX) throw new MillraceError("event_too_large", "An event exceeds 256 MiB.");
      for (const line of lines) {
        const colon = line.indexOf(": ");
        if (colon > 0) fields[line.slice(0, colon)] = line.slice(colon + 2);
        if (line) continue;
        this.signal.throwIfAborted();
        if (fields.data) yield { name: fields.event, data: parseJson(fields.data), id: fields.id };
        fields = {};
      }
    }
  }

  /** @template T @param {Promise<T>} promise */
  async #guard(promise) {
    // Timers stall while a device sleeps, so only the wall clock shows that the connection has been silent.
    const deadline = Date.now() + this.idleMs;
    let waitedMs = 0;
    const timer = setInterval(() => {
      if ((waitedMs += 500) > this.idleMs || Date.now() > deadline) this.#controller.abort(new Error("timed out"));
    }, 500);
    try {
      return await abortable(promise, [this.signal]);
    } catch (/** @type {any} */ cause) {
      const code = cause?.cause?.code;
      const hint = isBrowser && cause instanceof TypeError ? ` Check that cors-origins allows ${location.origin}.` : "";
      const message = `The request to ${this.#target} failed: ${code ?? cause?.message}.${hint}`;
      throw new Unreachable("unreachable", message, { applied: NOT_SENT.includes(code) ? "no" : "maybe", cause });
    } finally {
      clearInterval(timer);
    }
  }

  /** @param {boolean} isPreemptible */
  setPreemptible(isPreemptible) {
    this.isPreemptible = isPreemptible;
    this.pool?.balance();
  }

  close() {
    this.#unlink();
    this.#body?.cancel().catch(ignore);
    this.#controller.abort();
    this.pool?.release(this);
  }
}

/**
 * Limits the live reads that are connected to one server. If there are more, they take turns, and each resumes where
 * it stopped. A browser's limit applies to all tabs together, so a hidden tab gives up its connections.
 */
class ConnectionPool {
  /** @type {Set<Exchange>} */
  #connected = new Set();
  /** @type {Map<Exchange, {start: (value?: unknown) => void, onDelay: () => void}>} */
  #waiting = new Map();

  /** @param {URL} url */
  constructor(url) {
    // Browsers use HTTP/2, which has no such limit, only with TLS.
    this.limit = isBrowser && url.protocol === "http:" ? LIVE_CONNECTIONS : Infinity;
    globalThis.document?.addEventListener("visibilitychange", () => this.balance());
  }

  /**
   * Waits for a turn.
   * @param {Exchange} exchange
   * @param {() => void} [onDelay] Called if the wait will be long.
   */
  async acquire(exchange, onDelay) {
    const { promise, resolve } = deferred();
    exchange.pool = this;
    this.#waiting.set(exchange, { start: resolve, onDelay: onDelay ?? ignore });
    this.balance();
    const timer = setTimeout(onDelay ?? ignore, 10_000);
    await abortable(promise, [exchange.signal]).finally(() => clearTimeout(timer));
    if (isBrowser && onDelay && this.limit === Infinity) setTimeout(() => this.#detectLimit(exchange), 2 * TURN_MS);
  }

  /**
   * A seventh request that gets no response indicates HTTP/1.1 over TLS.
   * @param {Exchange} exchange
   */
  #detectLimit(exchange) {
    const open = [...this.#connected].filter(other => other.status).length;
    if (exchange.status || !this.#connected.has(exchange) || open !== BROWSER_CONNECTIONS) return;
    this.limit = LIVE_CONNECTIONS;
    this.balance();
  }

  /** @param {Exchange} exchange */
  release(exchange) {
    if (this.#connected.delete(exchange) || this.#waiting.delete(exchange)) this.balance();
  }

  balance() {
    const limit = this.limit < Infinity && globalThis.document?.hidden ? 0 : this.limit;
    for (const exchange of this.#connected) {
      if (this.#connected.size + this.#waiting.size <= limit) break;
      if (!exchange.isPreemptible) continue;
      this.#connected.delete(exchange);
      exchange.wasPreempted = true;
      exchange.close();
    }
    for (const [exchange, { start, onDelay }] of this.#waiting) {
      if (limit === 0) onDelay();
      if (this.#connected.size >= limit) continue;
      this.#waiting.delete(exchange);
      this.#connected.add(exchange);
      start();
    }
  }
}

/**
 * The pool of each origin, which all clients share.
 * @type {Map<string, ConnectionPool>}
 */
const pools = new Map();

/** @param {unknown} token */
function checkedToken(token) {
  checkType("token", token, "string");
  const text = String(token).trim();
  if (/[^ -~]/.test(text)) throw new TypeError("token must consist of printable ASCII characters on one line.");
  return text;
}

/** The result of a ticket function is not a ticket. The message contains no secret. */
class InvalidTicket extends TypeError {
  /** @param {string} message @param {number} [status] */
  constructor(message, status) {
    super(message);
    this.isRefusal = status === 401 || status === 403;
  }
}

/** @param {unknown} ticket */
async function checkedTicket(ticket) {
  if (ticket instanceof Response && !ticket.ok)
    throw new InvalidTicket(`The response has the status ${ticket.status}.`, ticket.status);
  const text = ticket instanceof Response ? await ticket.text() : ticket;
  if (typeof text !== "string" || !/^\s*(https?:\/)?\/\S*[?&]ticket=\S+\s*$/.test(text))
    throw new InvalidTicket("The result must be the URL of a ticket, or a response with that URL as its body.");
  return new URL(text, globalThis.location?.href).href;
}

/** @param {string} text */
function checkedServerUrl(text) {
  checkType("A server URL", text, "string");
  const url = /^(https?:\/)?\//.test(text) ? new URL(text, globalThis.location?.href) : undefined;
  if (!url || url.username || url.password || url.search || url.hash)
    throw new TypeError("A server URL must have the form http://localhost:8420, without credentials or a query.");
  return url.href.replace(/\/+$/, "");
}

/**
 * @typedef {object} ConnectionOptions
 * @property {number} [timeoutMs] The timeout of each attempt of a request. The default is 10 seconds.
 * @property {number} [retryForMs] How long a call retries while servers are unavailable. The default is a minute.
 * @property {number} [liveConnections] How many connections the live views and followers of a server may use. The
 *   default is 4 in a browser with HTTP/1.1, and otherwise unlimited.
 * @property {(message: string) => void} [onWarning] Receives outages, skipped records and failures of background work.
 *   The default is `console.warn`.
 */

/**
 * @typedef {object} RequestPlan
 * @property {string} [method]
 * @property {string} path Ignored with a ticket, which contains its path.
 * @property {(credential: string, waitMs: number) => Record<string, unknown>} [query]
 * @property {BodyInit} [body]
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {boolean} [once] Whether the request must not be repeated after an attempt with an unknown outcome.
 * @property {number} [waitMs] The duration of a long poll.
 * @property {number} [timeoutMs]
 * @property {number} [retryForMs] Set by background work, which also retries a failing credential function.
 * @property {number} [deduplicatedForMs] How long after an attempt with an unknown outcome a retry is still safe.
 * @property {boolean} [isLive] Whether the request counts towards `liveConnections`.
 * @property {() => void} [onDelay] See `ConnectionPool.acquire`.
 */

/** Sends requests, and retries them with backoff, failover and renewed credentials. */
class Transport {
  #current = 0;
  #isFailing = false;
  /** @type {Promise<string> | undefined} */
  #credential;
  #source;
  #isTicket;
  #liveConnections;
  #onWarning;
  closing = new AbortController();

  /**
   * @param {string[]} urls The servers, or none if `credential` returns a ticket's URL.
   * @param {string | (() => unknown)} credential
   * @param {ConnectionOptions} options
   */
  constructor(urls, credential, options) {
    const { timeoutMs = 10_000, retryForMs = 60_000, liveConnections, onWarning, ...unknown } = options;
    rejectUnknown(unknown);
    checkNumber("timeoutMs", timeoutMs, 1000, 3_000_000);
    checkNumber("retryForMs", retryForMs, 0, Infinity);
    checkNumber("liveConnections", liveConnections ?? 1, 1, Infinity);
    checkOptional("function", { onWarning });
    this.urls = urls.map(checkedServerUrl);
    this.timeoutMs = timeoutMs;
    this.retryForMs = retryForMs;
    this.canRenew = typeof credential === "function";
    this.#source = typeof credential === "function" ? credential : checkedToken(credential);
    this.#isTicket = urls.length === 0;
    this.#liveConnections = liveConnections;
    this.#onWarning = onWarning;
  }

  /** @param {string} message */
  warn(message) {
    if (this.#onWarning) this.notify("onWarning", this.#onWarning, message);
    else console.warn(`millrace: ${message}`);
  }

  /**
   * Runs a callback whose failure must not interrupt background work.
   * @param {string} name
   * @param {Function} callback
   * @param {unknown[]} values
   */
  async notify(name, callback, ...values) {
    try {
      await callback(...values);
    } catch (error) {
      console.error(`millrace: ${name} failed.`, error);
    }
  }

  /**
   * Warns once per outage.
   * @param {Error} error
   */
  reportRetry(error) {
    if (!this.#isFailing) this.warn(`${error.message} Retrying.`);
    this.#isFailing = true;
  }

  /**
   * Returns the JSON body and the headers of a successful response.
   * @param {RequestPlan} plan
   */
  json(plan) {
    return this.#retry(plan, async exchange => {
      const text = await exchange.text();
      exchange.close();
      if (text && !exchange.hasType("application/json")) throw unexpectedResponse(exchange);
      return { body: text ? parseJson(text) : undefined, headers: exchange.headers };
    });
  }

  /**
   * Returns a response with server-sent events as soon as it starts. The caller must close it.
   * @param {RequestPlan} plan
   */
  stream(plan) {
    return this.#retry(plan, async exchange => {
      if (!exchange.hasType("text/event-stream")) throw unexpectedResponse(exchange);
      return exchange;
    });
  }

  /** @template T @param {RequestPlan} plan @param {(exchange: Exchange) => Promise<T>} read */
  async #retry(plan, read) {
    const signals = [plan.signal, this.closing.signal];
    const deadline = now() + (plan.retryForMs ?? this.retryForMs);
    let [isUncertain, isRenewed] = [false, false];
    let safeUntil = Infinity;
    for (let failures = 0; ; failures++) {
      for (const signal of signals) signal?.throwIfAborted();
      const attemptedAt = Date.now(); // Only the wall clock advances while a device sleeps.
      if (attemptedAt > safeUntil) {
        const message = `The request to ${plan.path} was not confirmed within ${plan.deduplicatedForMs} ms, and a ` +
          "later retry could create duplicates. Check whether the records are in the stream.";
        throw new Unreachable("unreachable", message, { applied: "maybe" });
      }
      const server = this.#current;
      const credential = (this.#credential ??= this.#fetchCredential());
      try {
        const result = await this.#attempt(plan, await abortable(credential, signals), server, signals, read);
        this.#isFailing = false;
        return result;
      } catch (error) {
        const status = error instanceof Problem ? error.status : 0;
        const needsCredential = status === 401 || error instanceof CredentialError;
        if (needsCredential && this.#credential === credential) this.#credential = undefined;
        for (const signal of signals) signal?.throwIfAborted();
        if (!(error instanceof MillraceError)) throw error;
        isUncertain ||= error.applied !== "no" && (plan.method ?? "GET") !== "GET";
        if (isUncertain) safeUntil = Math.min(safeUntil, attemptedAt + (plan.deduplicatedForMs ?? Infinity));
        if (error.applied !== "yes") error.applied = isUncertain ? "maybe" : "no";
        isRenewed = status === 401 && this.canRenew && !isRenewed;
        if (isRenewed) continue;
        const failsOver = this.urls.length > 1 && (error instanceof Unreachable || status >= 502);
        if (failsOver && this.#current === server) this.#current = (server + 1) % this.urls.length;
        // The client fails over immediately, and backs off after it has tried all servers.
        const delayMs = failsOver && this.#current > 0 ? 0 : backoffMs(failures, error);
        const mayRetry = error instanceof CredentialError ? plan.retryForMs !== undefined : isTemporary(error);
        if (!mayRetry || (plan.once && isUncertain) || now() + delayMs >= deadline) throw error;
        this.reportRetry(error);
        await sleep(delayMs, signals);
      }
    }
  }

  /** Makes the next request call the token or ticket function again. */
  discardCredential() {
    this.#credential = undefined;
  }

  async #fetchCredential() {
    const source = this.#source;
    if (typeof source === "string") return source;
    const check = this.#isTicket ? checkedTicket : checkedToken;
    const timeout = new AbortController();
    const timer = setTimeout(() => timeout.abort(new Error("The function timed out.")), this.timeoutMs);
    try {
      return await abortable((async () => check(await source()))(), [timeout.signal, this.closing.signal]);
    } catch (cause) {
      // The message of any other `cause` may contain a secret.
      const reason = cause instanceof InvalidTicket ? ` ${cause.message}` : "";
      const message = `The ${this.#isTicket ? "ticket" : "token"} function failed or returned an invalid value.`;
      throw new CredentialError("token_unavailable", message + reason, { cause });
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * @template T
   * @param {RequestPlan} plan
   * @param {string} credential
   * @param {number} server
   * @param {Signals} signals
   * @param {(exchange: Exchange) => Promise<T>} read
   */
  async #attempt(plan, credential, server, signals, read) {
    const url = new URL(this.#isTicket ? credential : this.urls[server] + plan.path);
    const pool = plan.isLive ? pools.get(url.origin) ?? new ConnectionPool(url) : undefined;
    if (pool) pools.set(url.origin, Object.assign(pool, { limit: this.#liveConnections ?? pool.limit }));
    const waitMs = Math.min(plan.waitMs ?? 0, pool && pool.limit < Infinity ? TURN_MS : Infinity);
    for (const [name, value] of Object.entries(plan.query?.(credential, waitMs) ?? {}))
      if (value !== undefined) url.searchParams.set(name, String(value));
    const timeoutMs = (plan.timeoutMs ?? this.timeoutMs) + waitMs;
    const headers = new Headers(plan.headers);
    // A request with a ticket has no headers, so that it needs no CORS preflight.
    if (!this.#isTicket) headers.set("Prefer", `wait=${Math.ceil(timeoutMs / 1000)}`);
    if (!this.#isTicket && credential) headers.set("Authorization", `Bearer ${credential}`);
    const exchange = new Exchange(url, timeoutMs + GRACE_MS, signals);
    try {
      await pool?.acquire(exchange, plan.onDelay);
      await exchange.start(url, { method: plan.method, body: plan.body, headers });
      if (exchange.status >= 200 && exchange.status < 300) return await read(exchange);
      if (!exchange.hasType("application/problem+json")) throw unexpectedResponse(exchange);
      throw problem(parseJson(await exchange.text()), retryAfterMs(exchange));
    } catch (error) {
      exchange.close();
      throw error;
    }
  }
}

/** @param {unknown} error */
function isTemporary(error) {
  if (!(error instanceof Problem)) return error instanceof Unreachable || error instanceof CredentialError;
  // The server responds with 401 and Retry-After while it fetches the signing key of a JWT.
  return error.retryable || (error.status === 401 && error.retryAfterMs !== undefined);
}

/**
 * Ignores a date, which would depend on the local clock.
 * @param {Exchange} exchange
 */
function retryAfterMs({ headers }) {
  const seconds = headers.get("Retry-After") ?? "";
  return /^\d{1,6}$/.test(seconds) ? 1000 * Number(seconds) : undefined;
}

/** @param {Exchange} exchange */
function unexpectedResponse(exchange) {
  const { status, headers } = exchange;
  const detail = `The response has the unexpected type ${headers.get("Content-Type")}. Check the URL and any proxy.`;
  const applied = status >= 300 && status < 500 ? "no" : "maybe";
  const retryable = [408, 429, 502, 503, 504].includes(status);
  return problem({ status, code: "not_from_millrace", detail, retryable, applied }, retryAfterMs(exchange));
}

/** @param {string} path @param {unknown} body */
function post(path, body) {
  return { method: "POST", path, body: stringifyJson(body), headers: { "Content-Type": "application/json" } };
}

// MARK: Appending

/**
 * @typedef {object} RecordOptions
 * @property {string} [key] Records with the same key go to the same shard and stay in order.
 * @property {Record<string, string>} [headers]
 * @property {string} [contentType] The media type of a `Uint8Array` value.
 */
/** @typedef {RecordOptions & {value: unknown}} NewRecord A `Uint8Array` is stored as bytes, not as JSON. */
/**
 * @typedef {object} Appended The result of an append request. Offsets are decimal strings, and `end` is exclusive.
 * @property {number} appended
 * @property {boolean} duplicate Whether an earlier attempt had already stored the records.
 * @property {{shard: number, start: string, end: string}[]} ranges
 */

const RECORDS_TYPE = { "Content-Type": "application/vnd.millrace.records+json" };
/** The server remembers an idle producer for a day, and an idempotency key for at least ten minutes. */
const DEDUPLICATED_FOR_MS = { producer: 23 * UNITS_MS.h, key: 9 * UNITS_MS.m };
/** The approximate memory overhead of a buffered record. */
const RECORD_OVERHEAD_BYTES = 400;
/** The error codes for which a part of the batch can still succeed. */
const BAD_CONTENT = [
  "record_too_large", "body_too_large", "batch_too_large", "bad_json", "bad_value", "wrong_type", "column_mismatch",
];

/** @param {NewRecord} record */
function encodeRecord({ value, key, headers, contentType, ...unknown }) {
  rejectUnknown(unknown);
  checkOptional("string", { key, contentType });
  for (const [name, text] of Object.entries(headers ?? {})) checkType(`The header "${name}"`, text, "string");
  if (value instanceof Uint8Array)
    return stringifyJson({ key, headers, content_type: contentType, value_base64: toBase64(value) });
  if (contentType !== undefined) throw new TypeError("contentType requires a Uint8Array as the value.");
  const fields = stringifyJson({ key, headers }).slice(1, -1);
  return `{${fields}${fields && ","}"value":${stringifyJson(value)}}`;
}

/** @param {string[]} records */
const envelope = records => `{"records":[${records.join(",")}]}`;

/**
 * @typedef {object} ProducerOptions
 * @property {number} [batchRecords] The maximum number of records in a request. The default is 1,000.
 * @property {number} [batchBytes] The maximum size of a request with several records. The default is 1 MiB.
 * @property {number} [lingerMs] How long a batch waits for more records. The default is 5.
 * @property {number} [bufferBytes] `append` waits while more than this is buffered. The default is 32 MiB.
 * @property {number} [giveUpAfterMs] How long after `append` a record is still retried. By default there is no limit.
 * @property {(error: MillraceError, record: NewRecord) => void} [onError] Called for each record that fails.
 * @property {AbortSignal} [signal] Closes the producer at once, and fails its buffered records.
 */
/** @typedef {{text: string, bytes: number, acceptedAt: number, result: Deferred, isWatched: boolean}} BufferedRecord */

/** Appends records in batches, each exactly once and in order. Create it with `Client.producer`. */
export class Producer {
  // Only one request is in flight, so a rejected batch can be split and retried without reordering any records.
  /** @type {BufferedRecord[]} */
  #queue = [];
  #queuedBytes = 0;
  /** The memory that queued records and those in flight use. */
  #bufferedBytes = 0;
  /** Counts of records. Invariant: `finished <= accepted`. Records finish in the order in which they were accepted. */
  #counts = { accepted: 0, finished: 0, flushed: 0 };
  #identity = { id: `js-${randomId()}`, epoch: 1, sequence: 0 };
  /**
   * Set while a rejected batch may be stored under the current sequence number of `epoch`. Its parts are sent only with
   * that number, which the server accepts only if the batch is not stored.
   * @type {{error: MillraceError, epoch: number} | undefined}
   */
  #doubt;
  /**
   * The first failure since the last flush.
   * @type {MillraceError | undefined}
   */
  #failure;
  /**
   * The failed records that the next append reports, unless the application has asked for their results.
   * @type {{record: BufferedRecord, error: MillraceError}[]}
   */
  #lost = [];
  #isSending = false;
  #isClosed = false;
  #changed = new Condition();
  #aborting = new AbortController();
  #transport;
  #path;
  #options;
  #release;

  /**
   * @param {Transport} transport
   * @param {string} stream
   * @param {ProducerOptions} options
   * @param {() => void} onClose
   */
  constructor(transport, stream, options, onClose) {
    const {
      batchRecords = 1000, batchBytes = 1 << 20, lingerMs = 5, bufferBytes = 32 << 20, giveUpAfterMs = Infinity,
      onError, signal, ...unknown
    } = options;
    rejectUnknown(unknown);
    checkNumber("batchRecords", batchRecords, 1, 10_000);
    for (const [name, value] of Object.entries({ batchBytes, lingerMs, bufferBytes })) checkNumber(name, value);
    checkNumber("giveUpAfterMs", giveUpAfterMs, 1, Infinity);
    checkOptional("function", { onError });
    this.#transport = transport;
    this.#path = `/v1/streams/${segment(stream)}/records`;
    this.#options = { batchRecords, batchBytes, lingerMs, bufferBytes, giveUpAfterMs, onError };
    const unlink = onAbort([signal], () => this.#abort());
    this.#release = () => [unlink(), onClose()];
  }

  /**
   * Adds a record to the buffer, and waits while the buffer is full. To wait until the record is durable, also await
   * `stored`, whose result describes the record's whole batch. If earlier records have failed, and the application has
   * neither set `onError` nor accessed their `stored`, throws the code `records_lost` instead of adding the record.
   * @param {unknown} value
   * @param {RecordOptions} options
   * @returns {Promise<{stored: Promise<Appended>}>}
   */
  async append(value, options = {}) {
    if (this.#isClosed) throw closedError("producer");
    const lost = this.#lost.splice(0).filter(({ record }) => !record.isWatched);
    if (lost.length) {
      const message = `This record was not appended, because ${lost.length} earlier record(s) failed.`;
      throw new MillraceError("records_lost", `${message} ${lost[0].error.message}`, { cause: lost[0].error });
    }
    const { bufferBytes } = this.#options;
    if (this.#bufferedBytes > 2 * bufferBytes)
      throw new MillraceError("buffer_full", `The buffer exceeds ${2 * bufferBytes} bytes. Await each append.`);
    const text = encodeRecord({ ...options, value });
    const bytes = 1 + (/[^ -~]/.test(text) ? utf8(text).length : text.length);
    const record = { text, bytes, acceptedAt: now(), result: deferred(), isWatched: false };
    this.#queue.push(record);
    this.#queuedBytes += bytes;
    this.#bufferedBytes += bytes + RECORD_OVERHEAD_BYTES;
    this.#counts.accepted += 1;
    if (!this.#isSending) this.#sendAll();
    else if (this.#isBatchDue()) this.#changed.notify();
    await this.#changed.until(() => this.#bufferedBytes <= bufferBytes);
    return {
      get stored() {
        record.isWatched = true;
        return record.result.promise;
      },
    };
  }

  /**
   * Waits for all records appended so far, and throws the first error since the last flush.
   * @param {{signal?: AbortSignal}} options The signal ends only the wait.
   */
  async flush({ signal } = {}) {
    const target = (this.#counts.flushed = this.#counts.accepted);
    this.#changed.notify();
    await abortable(this.#changed.until(() => this.#counts.finished >= target), [signal]);
    const failure = this.#failure;
    [this.#failure, this.#lost] = [undefined, []];
    if (failure) throw failure;
  }

  /**
   * Flushes and closes the producer.
   * @param {{signal?: AbortSignal}} options The signal fails the records that are not stored yet.
   */
  async close({ signal } = {}) {
    this.#isClosed = true;
    const unlink = onAbort([signal], () => this.#abort());
    await this.flush().finally(() => [unlink(), this.#release()]);
  }

  #abort() {
    this.#isClosed = true;
    this.#aborting.abort();
    this.#counts.flushed = this.#counts.accepted;
    this.#changed.notify();
  }

  #isBatchDue() {
    const { batchRecords, batchBytes, bufferBytes } = this.#options;
    const isFull = this.#queue.length >= batchRecords || this.#queuedBytes >= batchBytes;
    return isFull || this.#bufferedBytes > bufferBytes || this.#counts.finished < this.#counts.flushed;
  }

  async #sendAll() {
    this.#isSending = true;
    const unwatch = onProcessExit(() => {
      const count = this.#counts.accepted - this.#counts.finished;
      if (count === 0) return;
      const records = count === 1 ? "1 record" : `${count} records`;
      this.#transport.warn(`The process exits, so ${records} for ${this.#path} may be lost. Await close() first.`);
    });
    const { batchRecords, batchBytes, lingerMs, giveUpAfterMs } = this.#options;
    while (this.#queue.length) {
      const delayMs = this.#queue[0].acceptedAt + Math.min(lingerMs, giveUpAfterMs / 2) - now();
      let hasLingered = delayMs <= 0;
      // The timer also keeps Node.js running until the records are sent.
      const timer = setTimeout(() => [(hasLingered = true), this.#changed.notify()], Math.max(0, delayMs));
      await this.#changed.until(() => hasLingered || this.#isBatchDue());
      clearTimeout(timer);
      let [count, bytes] = [0, 0];
      for (const record of this.#queue) {
        if (count >= batchRecords || (count > 0 && bytes + record.bytes > batchBytes)) break;
        [count, bytes] = [count + 1, bytes + record.bytes];
      }
      this.#queuedBytes -= bytes;
      const error = await this.#send(this.#queue.splice(0, count));
      // If the server accepted no part of the batch, the sequence number may be used.
      if (this.#doubt?.epoch === this.#identity.epoch) this.#startEpoch();
      this.#doubt = undefined;
      if (!(error instanceof Problem && [401, 403, 404].includes(error.status))) continue;
      // The queued records would fail too, and a server throttles a client that repeats an invalid token.
      this.#queuedBytes = 0;
      this.#finish(this.#queue.splice(0), problem({ ...error.document, applied: "no" }));
    }
    unwatch();
    this.#isSending = false;
  }

  /**
   * Finishes every record of `batch`, and never throws.
   * @param {BufferedRecord[]} batch
   * @returns {Promise<MillraceError | void>} The error of the last request, if it failed.
   */
  async #send(batch) {
    const [identity, { signal }, { giveUpAfterMs }] = [this.#identity, this.#aborting, this.#options];
    const retryForMs = batch[0].acceptedAt + giveUpAfterMs - now();
    if (this.#doubt && this.#doubt.epoch !== identity.epoch) return this.#finish(batch, this.#doubt.error);
    if (signal.aborted)
      return this.#finish(batch, new MillraceError("aborted", "The producer was aborted before it sent the record."));
    if (retryForMs <= 0)
      return this.#finish(batch, new Unreachable("unreachable", `The record was not sent within ${giveUpAfterMs} ms.`));
    const headers = {
      ...RECORDS_TYPE,
      "Producer-Id": identity.id, "Producer-Epoch": String(identity.epoch), "Producer-Seq": String(identity.sequence),
    };
    try {
      const body = envelope(batch.map(record => record.text));
      const deduplicatedForMs = DEDUPLICATED_FOR_MS.producer;
      const plan = { method: "POST", path: this.#path, body, headers, retryForMs, deduplicatedForMs, signal };
      const response = await this.#transport.json(plan);
      identity.sequence += 1;
      this.#doubt = undefined;
      this.#finish(batch, response.body);
    } catch (cause) {
      const error = cause instanceof MillraceError ? cause
        : new MillraceError("aborted", "The append was interrupted before its response.", { applied: "maybe", cause });
      if (!BAD_CONTENT.includes(error.code)) {
        // A new epoch fences the failed request, which could otherwise still be stored after later records.
        this.#startEpoch();
      } else {
        if (this.#doubt) error.applied = "maybe";
        else if (error.applied !== "no") this.#doubt = { error, epoch: identity.epoch };
        if (batch.length > 1) {
          await this.#send(batch.slice(0, batch.length >> 1));
          return this.#send(batch.slice(batch.length >> 1));
        }
      }
      this.#finish(batch, error);
      return error;
    }
  }

  #startEpoch() {
    this.#identity.epoch += 1;
    this.#identity.sequence = 0;
  }

  /** @param {BufferedRecord[]} batch @param {Appended | MillraceError} outcome */
  #finish(batch, outcome) {
    const { onError } = this.#options;
    if (outcome instanceof MillraceError) {
      if (this.#doubt && outcome.applied === "no") outcome = this.#doubt.error;
      if (!onError && !this.#failure) this.#transport.warn(`An append to ${this.#path} failed: ${outcome.message}`);
      this.#failure ??= outcome;
    }
    this.#counts.finished += batch.length;
    for (const record of batch) {
      const { text, bytes, result } = record;
      record.text = ""; // The application can keep the result of `append`, which refers to the record.
      this.#bufferedBytes -= bytes + RECORD_OVERHEAD_BYTES;
      if (outcome instanceof MillraceError) {
        result.reject(outcome);
        if (onError) this.#transport.notify("onError", onError, outcome, decodeRecord(parseJson(text)));
        else this.#lost.push({ record, error: outcome });
      } else result.resolve(outcome);
    }
    this.#changed.notify();
  }
}

// MARK: Reading

/**
 * @template [T=any]
 * @typedef {object} StreamRecord
 * @property {number} shard
 * @property {string} offset A decimal string.
 * @property {string} timestamp The time of the append, in RFC 3339 format.
 * @property {string} [key]
 * @property {Record<string, string>} [headers]
 * @property {T} value The JSON value, or a `Uint8Array` if the record has a `contentType`.
 * @property {string} [contentType]
 */

/** @param {any} document @returns {StreamRecord} */
function decodeRecord(document) {
  if (document.value_base64 === undefined) return document;
  const { value_base64, content_type, ...record } = document;
  delete record.value_text;
  return { ...record, value: fromBase64(value_base64), contentType: content_type };
}

/**
 * @typedef {object} ReadOptions
 * @property {string | number | bigint} [from] `earliest`, `tail`, `@TIME`, -N for the last N records of each shard, or
 *   an offset if `shard` is set. The default is `earliest` for `read`, and `tail` for `follow`.
 * @property {string} [cursor] The `cursor` of an earlier reader with the same filter. Overrides `from`.
 * @property {number} [shard] Reads only this shard.
 * @property {string} [key] Returns only the records with this key.
 * @property {string} [where] A SQL condition, such as `total > 100`.
 * @property {string} [select] SQL expressions, whose results replace each value.
 * @property {number} [pageSize] The maximum number of records per response. The default is 1,000.
 * @property {boolean} [skipGaps] Whether to skip trimmed records with a warning, instead of throwing `Trimmed`.
 * @property {AbortSignal} [signal] Makes the iteration throw the signal's reason.
 */

/**
 * An async iterable of records, which are ordered within each shard. Create it with `Client.read` or `Client.follow`.
 * @template [T=any]
 */
export class Reader {
  /**
   * The server's cursor at the start of the current page.
   * @type {string | undefined}
   */
  #start;
  /**
   * By shard, the offset after the last record beyond `#start` that was returned.
   * @type {Map<number, bigint>}
   */
  #returned = new Map();
  #isIterating = false;
  /** @type {Set<string>} */
  #warnings = new Set();
  #transport;
  #path;
  #options;

  /** @param {Transport} transport @param {string} path @param {boolean} isLive @param {ReadOptions} options */
  constructor(transport, path, isLive, options) {
    const {
      from = isLive ? "tail" : "earliest", cursor, key, where, select, pageSize = 1000, skipGaps, signal, ...unknown
    } = options;
    rejectUnknown(unknown);
    checkOptional("string", { cursor, key, where, select });
    checkNumber("pageSize", pageSize, 1, 10_000);
    if (cursor !== undefined && !/^[^+]+(\+\d+\.\d+(_\d+\.\d+)*)?$/.test(cursor))
      throw new TypeError("The cursor is malformed. Pass the value of reader.cursor unchanged.");
    const [start, returned] = cursor?.split("+") ?? [];
    for (const [shard, offset] of returned?.split("_").map(pair => pair.split(".")) ?? [])
      this.#returned.set(Number(shard), BigInt(offset));
    this.#transport = transport;
    this.#path = path;
    this.#start = start;
    this.#options = { filter: { key, where, select }, from, pageSize, skipGaps, signal, isLive };
  }

  /** The position after the last record returned, or undefined before the first response. */
  get cursor() {
    const returned = Array.from(this.#returned, pair => pair.join(".")).join("_");
    return this.#start && returned ? `${this.#start}+${returned}` : this.#start;
  }

  /** @returns {AsyncGenerator<StreamRecord<T>, void>} */
  async *[Symbol.asyncIterator]() {
    if (this.#isIterating) throw new TypeError("Another loop is already iterating over this reader.");
    this.#isIterating = true;
    try {
      for (let isOver = false; !isOver; ) {
        const page = await this.#fetchPage();
        /** @type {Map<number, bigint>} */
        const ends = new Map();
        if (!page.records.length) this.#endPage(page, ends);
        for (const document of page.records) {
          this.#options.signal?.throwIfAborted();
          const end = BigInt(document.offset) + 1n;
          const isNew = end > (this.#returned.get(document.shard) ?? 0n);
          ends.set(document.shard, end);
          if (isNew) this.#returned.set(document.shard, end);
          if (document === page.records.at(-1)) this.#endPage(page, ends);
          if (isNew) yield decodeRecord(document);
        }
        isOver = page.up_to_date && (page.closed || !this.#options.isLive);
      }
    } finally {
      this.#isIterating = false;
    }
  }

  /**
   * Keeps skipping the records beyond this page that an earlier reader returned.
   * @param {any} page
   * @param {Map<number, bigint>} ends
   */
  #endPage(page, ends) {
    this.#start = page.cursor;
    for (const [shard, end] of this.#returned)
      if (page.up_to_date || end <= (ends.get(shard) ?? 0n)) this.#returned.delete(shard);
  }

  /** @returns {Promise<any>} */
  async #fetchPage() {
    const { filter, from, pageSize, skipGaps, signal, isLive } = this.#options;
    for (;;) {
      // The first page has at most one record, so that a cursor exists after every record.
      const position = this.#start ? { cursor: this.#start, limit: pageSize } : { from, limit: 1 };
      const waits = isLive && this.#start !== undefined;
      try {
        const { body } = await this.#transport.json({
          path: this.#path, signal, isLive: waits, waitMs: waits ? WAIT_MS : 0,
          retryForMs: isLive ? Infinity : undefined,
          query: (_, waitMs) => ({ ...filter, ...position, wait: waitMs ? `${waitMs}ms` : undefined }),
        });
        this.#report(body);
        return body;
      } catch (error) {
        if (!(skipGaps && error instanceof Trimmed && error.document.cursor)) throw error;
        this.#transport.warn(`Skipping a gap: ${error.message}`);
        this.#start = error.document.cursor;
      }
    }
  }

  /** @param {any} page */
  #report({ warnings = [], skipped = [] }) {
    if (this.#warnings.size > 1000) this.#warnings.clear();
    for (const warning of warnings) {
      if (!this.#warnings.has(warning)) this.#transport.warn(warning);
      this.#warnings.add(warning);
    }
    for (const { shard, offset, message } of skipped)
      this.#transport.warn(`The filter skipped the record at offset ${offset} of shard ${shard}: ${message}`);
  }
}

/**
 * @typedef {() => string | Response | Promise<string | Response>} TicketFunction Returns the URL of a new ticket, or a
 *   response with that URL as its body. It is called again when the ticket has expired.
 */

/** @param {TicketFunction} ticket @param {ConnectionOptions} options */
function ticketTransport(ticket, options) {
  checkType("ticket", ticket, "function");
  return new Transport([], ticket, options);
}

/**
 * Follows a stream without a token. Create the tickets with `session: true`, because each page is a request.
 * @template [T=any]
 * @param {TicketFunction} ticket
 * @param {Omit<ReadOptions, "shard"> & Omit<ConnectionOptions, "retryForMs">} options
 * @returns {Reader<T>}
 */
export function follow(ticket, { timeoutMs, liveConnections, onWarning, ...options } = {}) {
  return new Reader(ticketTransport(ticket, { timeoutMs, liveConnections, onWarning }), "", true, options);
}

// MARK: Consuming

/**
 * A record that is leased to a consumer, which extends the lease until the message is settled. The three functions
 * resolve when the settlement is durable. They resolve to false if the delivery had already ended. A dead letter
 * has the `reason` of `term`, or of the `nak` of its last allowed delivery, cut to 255 characters in all.
 * @template [T=any]
 * @typedef {StreamRecord<T> & {
 *   delivery: number,
 *   ack: () => Promise<boolean>,
 *   nak: (options?: {delayMs?: number, reason?: string}) => Promise<boolean>,
 *   term: (reason?: string) => Promise<boolean>,
 * }} Message
 */
/**
 * @typedef {object} ConsumerOptions
 * @property {string} [name] The name in the subscription's list of consumers.
 * @property {number} [prefetch] The maximum number of unsettled messages. By default it adapts to the processing rate.
 * @property {number} [keepForMs] How long the lease of an unsettled message is extended. The default is an hour.
 * @property {AbortSignal} [signal] Has the same effect as `stop`.
 */
/**
 * @typedef {object} Lease
 * @property {string} id
 * @property {string} group Messages of the same ordering group are handled one at a time.
 * @property {Message} message
 * @property {boolean} isStarted
 * @property {number} receivedAt
 * @property {number} extendAt
 * @property {number} expiresAt
 */
/** @typedef {"ack" | "nak" | "extend" | "term"} Verb */

/** The order in which the server returns the results. */
const VERBS = ["ack", "nak", "extend", "term"];
const REASON_CHARACTERS_MAX = 255;

/**
 * Returns the reason of a `nak` or `term` as the server accepts it. A longer text or an unpaired surrogate would make
 * the server reject the other settlements of the request too.
 * @param {string | undefined} reason
 */
function settlementReason(reason) {
  checkOptional("string", { reason });
  const characters = [...(reason ?? "").slice(0, 2 * REASON_CHARACTERS_MAX)].slice(0, REASON_CHARACTERS_MAX);
  return new TextDecoder().decode(utf8(characters.join(""))) || undefined;
}

/**
 * Describes any value that a handler has thrown, and never throws. `reason` has its type and message on one line.
 * `details` is for the log, and has the stack trace if there is one.
 * @param {any} error
 * @returns {{reason: string, details: string}}
 */
function describeFailure(error) {
  /** @type {string} */
  let reason = typeof error;
  try {
    // A subclass inherits the name "Error" unless it sets its own.
    if (error instanceof Error) reason = String((error.name === "Error" && error.constructor.name) || error.name);
    const text = String(error?.message ?? error).replace(/\s+/g, " ").trim();
    if (text) reason += `: ${text}`;
    return { reason, details: String(error?.stack ?? reason) };
  } catch {
    return { reason, details: reason };
  }
}

/**
 * Receives the messages of a subscription, either with `run` or with `for await`, and only once. Create it with
 * `Client.consumer`. It stops by itself when its stream is closed and all records are settled.
 * @template [T=any]
 */
export class Consumer {
  /**
   * The unsettled messages, in delivery order.
   * @type {Set<Lease>}
   */
  #held = new Set();
  /** @type {{verb: Verb, entry: unknown, result: Deferred}[]} */
  #unsent = [];
  #isSettling = false;
  #isStopping = false;
  #leaseMs = 30_000;
  /** @type {unknown} */
  #failure;
  /** @type {Promise<void> | undefined} */
  #pulling;
  #pullAbort = new AbortController();
  #changed = new Condition();
  #finished = deferred();
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #extender;
  #transport;
  #path;
  #options;

  /**
   * @param {Transport} transport
   * @param {string} subscription
   * @param {ConsumerOptions} options
   * @param {() => void} onClose
   */
  constructor(transport, subscription, { name, prefetch, keepForMs = 3_600_000, signal, ...unknown }, onClose) {
    rejectUnknown(unknown);
    checkOptional("string", { name });
    checkNumber("prefetch", prefetch ?? 1, 1, 10_000);
    checkNumber("keepForMs", keepForMs, 0, Infinity);
    this.#transport = transport;
    this.#path = `/v1/subscriptions/${segment(subscription)}`;
    this.#options = { name: name ?? `js-${randomId().slice(0, 8)}`, prefetch, keepForMs };
    this.#finished.promise.then(onAbort([signal], () => this.stop())).then(onClose);
  }

  /**
   * Calls `handler` for each message until the consumer stops. A message is acknowledged when the handler returns, and
   * redelivered if it throws, unless the handler has settled it.
   * @param {(message: Message<T>) => unknown} handler
   * @param {{parallel?: number}} options How many handlers run at once, within the subscription's ordering.
   */
  async run(handler, { parallel = 1, ...unknown } = {}) {
    rejectUnknown(unknown);
    checkType("handler", handler, "function");
    if (/Generator/.test(handler.constructor.name)) throw new TypeError("handler must not be a generator function.");
    checkNumber("parallel", parallel, 1, 5000);
    this.#start(parallel);
    /** @type {Set<string>} */
    const busy = new Set();
    const handle = async (/** @type {Lease} */ lease) => {
      busy.add(lease.group);
      try {
        await handler(lease.message);
        if (this.#held.has(lease)) lease.message.ack();
      } catch (error) {
        const { shard, offset } = lease.message;
        const { reason, details } = describeFailure(error);
        this.#transport.warn(`The handler failed for offset ${offset} of shard ${shard}: ${details}`);
        if (this.#held.has(lease)) lease.message.nak({ reason });
      }
      busy.delete(lease.group);
      this.#changed.notify();
    };
    const take = () => (busy.size < parallel ? this.#take(busy) : undefined);
    await this.#changed.until(() => {
      for (let lease; (lease = take()); ) handle(lease);
      return this.#isStopping && busy.size === 0;
    });
    await this.#finish();
  }

  /**
   * Yields messages, which the loop must settle. Those that are unsettled when it ends are redelivered.
   * @returns {AsyncGenerator<Message<T>, void>}
   */
  async *[Symbol.asyncIterator]() {
    this.#start(1);
    try {
      while (!this.#isStopping) {
        /** @type {Lease | undefined} */
        let lease;
        await this.#changed.until(() => (lease = this.#take()) || this.#isStopping);
        if (lease) yield lease.message;
      }
    } finally {
      await this.#finish();
    }
  }

  /** Lets running handlers finish, and releases all other messages. `run` or the loop then ends. */
  stop() {
    if (this.#isStopping) return;
    this.#isStopping = true;
    this.#changed.notify();
    if (!this.#pulling) return this.#finished.resolve(undefined);
    // The messages of a response that is already in flight would otherwise stay leased until their deadline.
    const timer = setTimeout(() => this.#pullAbort.abort(), 200);
    this.#pulling.then(() => clearTimeout(timer));
  }

  /** Stops the consumer, and waits until `run` or the loop has ended. Inside either, use `stop` instead. */
  async close() {
    this.stop();
    await this.#finished.promise;
  }

  /** @param {number} parallel */
  #start(parallel) {
    if (this.#pulling) throw new TypeError("A consumer can be started only once. Create a new one.");
    this.#extender = setInterval(() => this.#extendLeases(), 250);
    this.#pulling = this.#pull(parallel).catch(error => {
      if (!this.#isStopping) this.#failure = error;
      this.stop();
    });
  }

  async #finish() {
    this.stop();
    await this.#pulling;
    clearInterval(this.#extender);
    // The server must see the pull end first, or it would deliver the released messages to that pull.
    if (this.#held.size && this.#pullAbort.signal.aborted) await sleep(100);
    for (const lease of this.#held) lease.message.nak(lease.isStarted ? {} : { delayMs: 0 });
    await this.#changed.until(() => !this.#isSettling);
    this.#finished.resolve(undefined);
    if (this.#failure) throw this.#failure;
  }

  /**
   * Starts the first message whose group is not busy.
   * @param {Set<string>} [busy]
   */
  #take(busy) {
    if (this.#isStopping) return undefined;
    for (const lease of this.#held) {
      if (lease.isStarted || busy?.has(lease.group)) continue;
      if (lease.expiresAt > now()) return Object.assign(lease, { isStarted: true });
      this.#dropGroup(lease);
    }
    return undefined;
  }

  /** @param {number} parallel */
  async #pull(parallel) {
    if (this.#isStopping) return;
    const patience = { retryForMs: Infinity, signal: this.#pullAbort.signal };
    const { body: settings } = await this.#transport.json({ path: this.#path, ...patience });
    this.#leaseMs = durationMs(settings.ack_deadline);
    const { name, prefetch } = this.#options;
    let limit = prefetch ?? Math.max(8, 2 * parallel);
    while (!this.#isStopping) {
      const request = { consumer: name, wait: `${WAIT_MS}ms`, max_messages: Math.floor(limit) - this.#held.size };
      const { body, headers } = await this.#transport.json({
        ...post(`${this.#path}:pull`, request), waitMs: WAIT_MS, ...patience,
      });
      // The setting can change, but a page on another origin cannot read the Date header, which has whole seconds.
      const reportedMs = Date.parse(body.messages[0]?.deadline) - Date.parse(headers.get("Date") ?? "");
      if (Math.abs(reportedMs - this.#leaseMs) > 2000) this.#leaseMs = Math.max(1000, reportedMs - 1000);
      for (const document of body.messages) this.#hold(document, settings.ordering);
      this.#changed.notify();
      if (body.closed) this.stop();
      else if (!body.messages.length) await sleep(100); // A server that is shutting down responds at once.
      const receivedAt = now();
      await this.#changed.until(() => this.#isStopping || this.#held.size <= limit / 2);
      // A slow consumer holds few messages, so that other consumers are not starved.
      if (prefetch !== undefined || body.messages.length < request.max_messages) continue;
      if (now() - receivedAt < 250) limit = Math.max(limit, Math.min(2 * limit, 1000));
      else if (now() - receivedAt > 1000) limit = Math.max(limit / 2, 2 * parallel, this.#held.size + 1);
    }
  }

  /** @param {any} document @param {string} ordering */
  #hold({ ack_id: id, delivery, record }, ordering) {
    const isUnordered = ordering === "none" || (ordering === "key" && record.key === undefined);
    const group = isUnordered ? id : `${record.shard}/${ordering === "key" ? record.key : ""}`;
    const settle = (/** @type {Verb} */ verb, /** @type {unknown} */ entry) => {
      if (verb === "nak") this.#dropGroup(lease);
      this.#held.delete(lease);
      this.#changed.notify();
      return this.#enqueue(verb, entry);
    };
    /** @type {Message} */
    const message = {
      ...decodeRecord(record),
      delivery,
      ack: () => settle("ack", id),
      nak({ delayMs, reason, ...unknown } = {}) {
        rejectUnknown(unknown);
        checkNumber("delayMs", delayMs ?? 0, 0, 7 * UNITS_MS.d);
        const delay = delayMs === undefined ? undefined : `${Math.round(delayMs)}ms`;
        return settle("nak", { ack_id: id, delay, reason: settlementReason(reason) });
      },
      term: reason => settle("term", { ack_id: id, reason: settlementReason(reason) }),
    };
    const receivedAt = now();
    const [extendAt, expiresAt] = [receivedAt + this.#leaseMs / 3, receivedAt + this.#leaseMs];
    /** @type {Lease} */
    const lease = { id, group, message, isStarted: false, receivedAt, extendAt, expiresAt };
    this.#held.add(lease);
  }

  /**
   * Drops a message and those that wait for it, which the server redelivers with it.
   * @param {Lease} lease
   */
  #dropGroup(lease) {
    if (!this.#held.delete(lease)) return;
    for (const other of this.#held) if (other.group === lease.group && !other.isStarted) this.#held.delete(other);
    this.#changed.notify();
  }

  #extendLeases() {
    const [time, byMs] = [now(), Math.round(Math.min(this.#leaseMs, 12 * UNITS_MS.h))];
    for (const lease of this.#held) {
      if (lease.extendAt > time) continue;
      if (time - lease.receivedAt > this.#options.keepForMs) {
        this.#transport.warn(`A message of ${this.#path} was not settled within keepForMs, and will be redelivered.`);
        this.#dropGroup(lease);
        continue;
      }
      lease.extendAt = Infinity;
      this.#enqueue("extend", { ack_id: lease.id, by: `${byMs}ms` })
        .then(isExtended => void (isExtended ? (lease.expiresAt = time + byMs) : this.#dropGroup(lease)), ignore)
        .then(() => (lease.extendAt = time + byMs / 3));
    }
  }

  /** @param {Verb} verb @param {unknown} entry @returns {Promise<boolean>} */
  #enqueue(verb, entry) {
    const result = deferred();
    this.#unsent.push({ verb, entry, result });
    if (!this.#isSettling) this.#settleAll();
    return result.promise;
  }

  /** Sends one request at a time, each with the settlements that have accumulated. */
  async #settleAll() {
    this.#isSettling = true;
    await sleep(0);
    while (this.#unsent.length) {
      const batch = this.#unsent.splice(0, 10_000).sort((a, b) => VERBS.indexOf(a.verb) - VERBS.indexOf(b.verb));
      /** @type {Record<string, unknown[]>} */
      const request = {};
      for (const { verb, entry } of batch) (request[verb] ??= []).push(entry);
      try {
        const { retryForMs } = this.#transport;
        const { body } = await this.#transport.json({ ...post(`${this.#path}:ack`, request), retryForMs });
        batch.forEach(({ result }, index) => result.resolve(body.results[index].status === "ok"));
      } catch (error) {
        this.#transport.warn(`${batch.length} messages of ${this.#path} were not settled: ${error}`);
        for (const { result } of batch) result.reject(error);
      }
    }
    this.#isSettling = false;
    this.#changed.notify();
  }
}

// MARK: Live views

/** How long a view stays `live` while it replaces a connection that the server has ended. */
const RENEWAL_MS = 2000;

/**
 * The state of a live view. A snapshot never changes, and `rows` stays the same object until a row changes.
 *
 * `status` is `loading` until all rows have arrived, and then `live`. It is `stale` while the rows may be out of date,
 * and `failed` after an error that a retry cannot fix. `message` gives the reason for these two.
 * @template [T=any]
 * @typedef {object} ViewSnapshot
 * @property {ReadonlyMap<string, T>} rows The rows by key, in no particular order.
 * @property {"loading" | "live" | "stale" | "failed"} status
 * @property {string} [message]
 * @property {Error} [error] The error that ended the last connection, until the next one opens.
 */

/**
 * A local copy of a view's rows, which is connected while it has subscribers. Create it with `liveView` or
 * `Client.liveView`.
 * @template [T=any]
 */
export class LiveView {
  /**
   * The rows as of `#position`. A new snapshot from the server replaces them only when it is complete.
   * @type {Map<string, T>}
   */
  #rows = new Map();
  #isLoaded = false;
  #haveRowsChanged = false;
  /**
   * The last event ID, and the ticket that it was received with.
   * @type {{id: string, ticket: string} | undefined}
   */
  #position;
  /**
   * Why no changes are arriving.
   * @type {{message: string, error?: Error, isFinal?: boolean} | undefined}
   */
  #interruption;
  /**
   * The timer until which an interruption without an error is not published.
   * @type {ReturnType<typeof setTimeout> | undefined}
   */
  #renewal;
  /**
   * Why the server does not update the view.
   * @type {string | undefined}
   */
  #stoppedBecause;
  /**
   * The warnings of the last `status` event.
   * @type {string[]}
   */
  #warnings = [];
  #failures = 0;
  /** @type {ViewSnapshot<T>} */
  #snapshot = { rows: new Map(), status: "loading" };
  /** @type {Set<{listener: (snapshot: ViewSnapshot<T>) => void}>} */
  #subscribers = new Set();
  /** @type {AbortController | undefined} */
  #running;
  #isPublishing = false;
  #transport;
  #path;
  #filter;
  #signal;

  /** @param {Transport} transport @param {string} path @param {AbortSignal} [signal] @param {RowFilter} [filter] */
  constructor(transport, path, signal, filter = {}) {
    this.#transport = transport;
    this.#path = path;
    this.#filter = rowQuery(filter);
    this.#signal = signal;
  }

  /**
   * Returns the current state, which is the same object until something changes.
   * @type {() => ViewSnapshot<T>}
   */
  getSnapshot = () => this.#snapshot;

  /**
   * Calls `listener` at once and after changes, until the returned function is called.
   * @type {(listener: (snapshot: ViewSnapshot<T>) => void) => () => void}
   */
  subscribe = listener => {
    checkType("listener", listener, "function");
    const subscriber = { listener };
    this.#subscribers.add(subscriber);
    if (!this.#running) this.#run((this.#running = new AbortController()));
    this.#transport.notify("A listener", listener, this.#snapshot);
    return () => {
      this.#subscribers.delete(subscriber);
      // A UI framework often subscribes again at once.
      setTimeout(() => {
        if (this.#subscribers.size || !this.#running) return;
        this.#running.abort();
        this.#running = undefined;
        this.#endRenewal();
        // Another user may have signed in before the next subscription.
        if (!this.#path) this.#discardTicketAndRows();
        this.#interrupt({ message: "The view has no subscribers." });
      });
    };
  };

  #discardTicketAndRows() {
    this.#transport.discardCredential();
    this.#position = undefined;
    if (!this.#isLoaded) return;
    [this.#rows, this.#isLoaded, this.#haveRowsChanged] = [new Map(), false, true];
    if (!this.#subscribers.size) this.#snapshot = { rows: new Map(), status: "loading" };
  }

  /** @param {AbortController} running */
  async #run(running) {
    const { signal } = running;
    const unlink = onAbort([this.#signal, this.#transport.closing.signal], () => {
      running.abort();
      this.#interrupt({ message: "The live view is closed.", error: closedError("live view"), isFinal: true });
    });
    while (!signal.aborted) {
      let error;
      let [isFinal, isRenewal] = [false, false];
      try {
        error = await this.#receive(signal);
        isFinal = error instanceof NotFound || (error instanceof Problem && error.status === 422);
        isRenewal = !isFinal && this.#isLoaded && !this.#interruption;
        if (error instanceof Unauthenticated) this.#transport.discardCredential();
      } catch (/** @type {any} */ cause) {
        // The position of a ticket with a condition is invalid for a ticket without one.
        if (cause?.code === "bad_cursor" && this.#position) {
          this.#position = undefined;
          continue;
        }
        error = cause;
        if (cause?.cause instanceof InvalidTicket && cause.cause.isRefusal) this.#discardTicketAndRows();
        isFinal = !isTemporary(cause) && !(cause instanceof Unauthenticated && this.#transport.canRenew);
      }
      if (!error || signal.aborted) continue;
      this.#interrupt(isRenewal ? { message: error.message } : { message: error.message, error, isFinal });
      if (isFinal) {
        this.#transport.warn(`A live view has failed: ${error.message}`);
        break;
      }
      this.#endRenewal();
      if (isRenewal) this.#renewal = setTimeout(() => this.#endRenewal(), RENEWAL_MS);
      else this.#transport.reportRetry(error);
      await sleep(backoffMs(this.#failures++, error, 5000), [signal]).catch(ignore);
    }
    unlink();
  }

  #endRenewal() {
    clearTimeout(this.#renewal);
    this.#renewal = undefined;
    this.#publish();
  }

  /**
   * Returns the event ID from which `ticket` can resume, if there is one.
   * @param {string} ticket
   */
  #lastEventId(ticket) {
    const position = this.#position;
    if (!position || position.ticket === ticket) return position?.id;
    // The part after the dot is valid only with the old ticket. The server sends a snapshot if the new ticket's
    // condition selects other rows, but it cannot detect that the position belongs to another path.
    return new URL(position.ticket).pathname === new URL(ticket).pathname ? position.id.split(".")[0] : undefined;
  }

  /**
   * Follows the view over one connection. Returns the error with which the server ended the response, or nothing if
   * another live read took over the connection.
   * @param {AbortSignal} signal
   */
  async #receive(signal) {
    let ticket = "";
    const exchange = await this.#transport.stream({
      path: this.#path, signal, isLive: true, retryForMs: 0,
      onDelay: () => this.#interrupt(this.#interruption ?? { message: "The tab is hidden, or no connection is free." }),
      query: credential => {
        ticket = this.#path ? "" : credential;
        return { ...this.#filter, live: "sse", lastEventId: this.#lastEventId(ticket) };
      },
    });
    /**
     * The rows of an incomplete snapshot.
     * @type {Map<string, T> | undefined}
     */
    let incoming;
    /** @type {string | undefined} */
    let stoppedBecause;
    // On a resumed connection, only the absence of a `status` event shows that the view is running again.
    const timer = setTimeout(() => {
      this.#failures = 0;
      if (incoming) return;
      this.#stoppedBecause = stoppedBecause;
      this.#publish();
      exchange.setPreemptible(true);
    }, TURN_MS);
    try {
      for await (const { name, data, id } of exchange.events()) {
        if (name === "problem") return problem(data);
        if (name === "end") {
          this.#position = undefined;
          return problem({ status: 404, code: "view_not_found", detail: "The view was deleted." });
        }
        if (id) this.#position = { id, ticket };
        if (name === "open") {
          exchange.idleMs = 2 * data.heartbeat_ms + GRACE_MS;
          if (!id?.startsWith("snapshot")) this.#interruption = undefined;
        } else if (name === "snapshot") {
          incoming = new Map();
          exchange.setPreemptible(false);
          this.#interruption = { message: "The rows are being reloaded." };
        } else if (name === "record") {
          if (data.value === null) (incoming ?? this.#rows).delete(data.key);
          else (incoming ?? this.#rows).set(data.key, data.value);
          this.#haveRowsChanged ||= !incoming;
        } else if (name === "status") {
          stoppedBecause = data.state === "running" ? undefined : data.message ?? `The view's state is ${data.state}.`;
          this.#stoppedBecause = stoppedBecause;
          for (const text of data.warnings ?? []) if (!this.#warnings.includes(text)) this.#transport.warn(text);
          this.#warnings = data.warnings ?? [];
        } else if (name === "warning") {
          this.#transport.warn(data.message);
        } else if (name === "ready" && incoming) {
          [this.#rows, this.#isLoaded, this.#haveRowsChanged, incoming] = [incoming, true, true, undefined];
          [this.#interruption, this.#stoppedBecause] = [undefined, stoppedBecause];
          exchange.setPreemptible(true);
        }
        this.#publish();
      }
      return new Unreachable("unreachable", "The server closed the connection.");
    } catch (error) {
      if (exchange.wasPreempted) return undefined;
      throw error;
    } finally {
      clearTimeout(timer);
      exchange.close();
    }
  }

  /** @param {{message: string, error?: Error, isFinal?: boolean}} interruption */
  #interrupt(interruption) {
    this.#interruption = interruption;
    this.#publish();
  }

  /** Notifies the subscribers at most once per display frame, because each snapshot copies the rows. */
  #publish() {
    if (this.#isPublishing) return;
    this.#isPublishing = true;
    setTimeout(() => {
      const [previous, error] = [this.#snapshot, this.#interruption?.error];
      const message = (this.#renewal && !error ? undefined : this.#interruption?.message) ?? this.#stoppedBecause;
      const status = this.#interruption?.isFinal ? "failed" : !this.#isLoaded ? "loading" : message ? "stale" : "live";
      const rows = this.#haveRowsChanged ? new Map(this.#rows) : previous.rows;
      this.#isPublishing = this.#haveRowsChanged = false;
      /** @type {ViewSnapshot<T>} */
      const next = { rows, status, message: status === "loading" ? error?.message : message, error };
      if (rows === previous.rows && status === previous.status && next.message === previous.message) return;
      this.#snapshot = next;
      for (const { listener } of [...this.#subscribers]) this.#transport.notify("A listener", listener, next);
    }, 16);
  }
}

/**
 * Returns a live copy of the rows that a ticket permits. It needs no token.
 * @template [T=any]
 * @param {TicketFunction} ticket
 * @param {Omit<ConnectionOptions, "retryForMs"> & RowFilter & {signal?: AbortSignal}} options The filter applies in
 *   addition to the ticket's condition. The signal closes the view.
 * @returns {LiveView<T>}
 */
export function liveView(ticket, { where, select, params, signal, ...options } = {}) {
  return new LiveView(ticketTransport(ticket, options), "", signal, { where, select, params });
}

// MARK: The client

/**
 * @typedef {ConnectionOptions & {token?: string | (() => string | Promise<string>)}} ClientOptions A `token` function
 *   is called before the first request, and again when the server rejects its last result.
 */
/**
 * @typedef {object} AppendOptions
 * @property {string} [idempotencyKey] Also deduplicates your own repeated calls, for ten minutes to a day.
 * @property {boolean} [create] Whether to create the stream if it is missing.
 * @property {boolean} [close] Whether to close the stream atomically with this append.
 * @property {AbortSignal} [signal] An aborted append may still be stored.
 */
/** @typedef {Record<string, unknown> | unknown[]} SqlParameters An object for `:name`, or an array for `?`. */
/**
 * @typedef {object} SqlOptions
 * @property {boolean} [fresh] By default, the statement waits until its views and tables include all earlier appends.
 *   False reads their last stored rows at once.
 * @property {number} [timeoutMs] How long each attempt waits for data. The default is a minute.
 * @property {AbortSignal} [signal] Cancels the statement.
 */
/**
 * @typedef {object} TicketOptions
 * @property {string} [where] A SQL condition that restricts the holder to the matching records or rows.
 * @property {Record<string, unknown>} [params] The values for `:name` in `where`.
 * @property {string} [ttl] The time within which the ticket must first be used, such as `60s`.
 * @property {boolean} [session] Allows any number of requests within `ttl`, which can then be up to `24h`.
 * @property {string} [publicUrl] The server's URL as the browser sees it, if that differs from the client's.
 * @property {AbortSignal} [signal]
 */
/**
 * @typedef {{stream: string} | {view: string, key?: unknown} | {sql: string, params?: SqlParameters}} TicketTarget
 *   Without the property `key` or the option `where`, a view's ticket permits all rows.
 */

/** A client for one server, or for several nodes of a cluster, between which it fails over. */
export class Client {
  /** @type {Set<Producer>} */
  #producers = new Set();
  /** @type {Set<Consumer>} */
  #consumers = new Set();
  #transport;

  /** @param {string | string[]} [urls] @param {ClientOptions} options */
  constructor(urls = "http://localhost:8420", { token = "", ...options } = {}) {
    const list = [urls].flat();
    if (!list.length) throw new TypeError("urls must contain at least one URL, such as http://localhost:8420.");
    this.#transport = new Transport(list, token, options);
  }

  /**
   * Appends one record, and resolves when it is durable. Retries store no duplicates.
   * @param {string} stream
   * @param {unknown} value
   * @param {RecordOptions & AppendOptions} options
   */
  async append(stream, value, { key, headers, contentType, ...options } = {}) {
    return this.appendMany(stream, [{ value, key, headers, contentType }], options);
  }

  /**
   * Appends several records in one request. Records in the same shard become visible atomically.
   * @param {string} stream
   * @param {NewRecord[]} records
   * @param {AppendOptions} options
   * @returns {Promise<Appended>}
   */
  async appendMany(stream, records, { idempotencyKey = randomId(), create, close, signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    checkType("idempotencyKey", idempotencyKey, "string");
    if (!records.length && !create && !close) return { appended: 0, duplicate: false, ranges: [] };
    const { body } = await this.#transport.json({
      method: "POST", path: `/v1/streams/${segment(stream)}/records${create ? "?create=true" : ""}`, signal,
      headers: { ...RECORDS_TYPE, "Idempotency-Key": idempotencyKey, ...(close && { "Stream-Closed": "true" }) },
      body: envelope(records.map(encodeRecord)), deduplicatedForMs: DEDUPLICATED_FOR_MS.key,
    });
    return body;
  }

  /**
   * Creates a producer that appends in batches.
   * @param {string} stream
   * @param {ProducerOptions} options
   * @returns {Producer}
   */
  producer(stream, options = {}) {
    this.#transport.closing.signal.throwIfAborted();
    /** @type {Producer} */
    const producer = new Producer(this.#transport, stream, options, () => void this.#producers.delete(producer));
    this.#producers.add(producer);
    return producer;
  }

  /**
   * Reads records up to the current end of the stream.
   * @template [T=any]
   * @param {string} stream
   * @param {ReadOptions} options
   * @returns {Reader<T>}
   */
  read(stream, { shard, ...options } = {}) {
    return new Reader(this.#transport, recordsPath(stream, shard), false, options);
  }

  /**
   * Like `read`, but waits for new records until the stream is closed, and keeps retrying during outages.
   * @template [T=any]
   * @param {string} stream
   * @param {ReadOptions} options
   * @returns {Reader<T>}
   */
  follow(stream, { shard, ...options } = {}) {
    return new Reader(this.#transport, recordsPath(stream, shard), true, options);
  }

  /**
   * Creates a consumer of a subscription, which keeps retrying during outages.
   * @template [T=any]
   * @param {string} subscription
   * @param {ConsumerOptions} options
   * @returns {Consumer<T>}
   */
  consumer(subscription, options = {}) {
    this.#transport.closing.signal.throwIfAborted();
    /** @type {Consumer<T>} */
    const consumer = new Consumer(this.#transport, subscription, options, () => void this.#consumers.delete(consumer));
    this.#consumers.add(consumer);
    return consumer;
  }

  /**
   * Returns a live copy of a view's rows, or of the row with `key`.
   * @template [T=any]
   * @param {string} view
   * @param {RowFilter & {key?: unknown, signal?: AbortSignal}} options
   * @returns {LiveView<T>}
   */
  liveView(view, { key, where, select, params, signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    return new LiveView(this.#transport, rowsPath(view, key), signal, { where, select, params });
  }

  /**
   * Returns one row of a view, or undefined. Warns if the view has stopped.
   * @template [T=any]
   * @param {string} view
   * @param {unknown} key The row's `GROUP BY` value, or an array if there are several terms or none.
   * @param {{fresh?: boolean, signal?: AbortSignal}} options By default, the read waits until the view includes all
   *   earlier appends, and fails if the view cannot catch up. `fresh: false` reads the last stored row at once.
   * @returns {Promise<T | undefined>}
   */
  async getRow(view, key, { fresh, signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    if (key === undefined) throw new TypeError("key must not be undefined.");
    try {
      const path = rowsPath(view, key);
      const { body, headers } = await this.#transport.json({ path, query: () => ({ fresh }), signal });
      const state = headers.get("Millrace-View-State");
      if (state) this.#transport.warn(`The view ${view} has the state ${state}, so its rows may be stale.`);
      for (const warning of JSON.parse(headers.get("Millrace-Warnings") ?? "[]")) this.#transport.warn(warning);
      return body;
    } catch (error) {
      if (error instanceof NotFound && error.code === "row_not_found") return undefined;
      throw error;
    }
  }

  /**
   * Runs a `SELECT`. For more than 10,000 rows or 32 MiB, use `streamSql`.
   * @template [T=any]
   * @param {string} statement
   * @param {SqlParameters} [params]
   * @param {SqlOptions} options
   * @returns {Promise<{columns: string[], rows: T[], warnings: string[]}>}
   */
  async sql(statement, params, options = {}) {
    const { columns, rows, warnings } = (await this.#transport.json(sqlPlan(statement, params, "json", options))).body;
    return { columns, rows: toObjects(columns, rows), warnings };
  }

  /**
   * Yields any number of rows. Leaving the loop cancels the statement. If the connection breaks, the loop throws
   * `Unreachable` with the code `incomplete_result`, because a retry would repeat rows.
   * @template [T=any]
   * @param {string} statement
   * @param {SqlParameters} [params]
   * @param {SqlOptions} options
   * @returns {AsyncGenerator<T, void>}
   */
  async *streamSql(statement, params, options = {}) {
    const exchange = await this.#transport.stream(sqlPlan(statement, params, "events", options));
    let [columns, cause] = [[], /** @type {unknown} */ (undefined)];
    try {
      for await (const { name, data } of exchange.events()) {
        if (name === "columns") columns = data;
        if (name === "problem") throw problem(data);
        if (name === "end") return data.warnings.forEach((/** @type {string} */ text) => this.#transport.warn(text));
        for (const row of name === "rows" ? toObjects(columns, data) : []) {
          options.signal?.throwIfAborted();
          yield row;
        }
      }
    } catch (error) {
      options.signal?.throwIfAborted();
      if (!(error instanceof Unreachable)) throw error;
      cause = error;
    } finally {
      exchange.close();
    }
    throw new Unreachable("incomplete_result", "The result is incomplete. Run the statement again.", { cause });
  }

  /**
   * Returns a URL with which a browser can read without a token. Pass it to `liveView`, `follow` or `fetch`.
   * @param {TicketTarget} target
   * @param {TicketOptions} options
   * @returns {Promise<string>}
   */
  async createTicket(target, { publicUrl = this.#transport.urls[0], signal, ...settings } = {}) {
    const { stream, view, key, sql, params, ...unknown } = /** @type {Record<string, any>} */ (target);
    rejectUnknown(unknown);
    if (!["stream", "view", "key,view", "sql", "params,sql"].includes(Object.keys(target).sort().join()))
      throw new TypeError("The target must be {stream}, {view}, {view, key} or {sql, params}.");
    // A missing user ID must not result in a ticket for the data of all users.
    if (("key" in target && (key === undefined || key === null)) || ("where" in settings && !settings.where))
      throw new TypeError("key or where has no value. To permit all rows or records, omit the property.");
    // A user could choose such a name to get the row of another user, or that of the records without one.
    if (typeof key === "string" && (key.startsWith('"') || key === "null"))
      throw new TypeError(`The key ${key} can name the row of another value. Pass it as a parameter of where instead.`);
    const path = "sql" in target ? "/v1/sql" : "view" in target ? rowsPath(view, key) : recordsPath(stream);
    const base = checkedServerUrl(publicUrl);
    return base + (await this.call("POST", "/v1/tickets", { params, ...settings, path, sql }, { signal })).url;
  }

  /**
   * Creates a stream, unless it exists with the same settings.
   * @param {string} stream
   * @param {Record<string, unknown>} [settings] The API's fields, such as `shards`.
   * @param {{signal?: AbortSignal}} options
   */
  async createStream(stream, settings = {}, options = {}) {
    return this.call("PUT", `/v1/streams/${segment(stream)}`, settings, options);
  }

  /**
   * Creates a subscription, unless it exists with the same settings.
   * @param {string} subscription
   * @param {{stream: string} & Record<string, unknown>} settings The API's fields.
   * @param {{signal?: AbortSignal}} options
   */
  async createSubscription(subscription, settings, options = {}) {
    return this.call("PUT", `/v1/subscriptions/${segment(subscription)}`, settings, options);
  }

  /**
   * Creates a view, unless it exists with the same settings.
   * @param {string} view
   * @param {{sql: string} & Record<string, unknown>} settings The API's fields.
   * @param {{signal?: AbortSignal}} options
   */
  async createView(view, settings, options = {}) {
    return this.call("PUT", `/v1/views/${segment(view)}`, settings, options);
  }

  /**
   * Sends any JSON request from openapi.yaml, with the same retries and errors as the other methods.
   * @param {string} method
   * @param {string} path
   * @param {unknown} [body]
   * @param {{once?: boolean, signal?: AbortSignal}} options `once` prevents a retry after an attempt whose outcome is
   *   unknown. Set it for a request that is not idempotent.
   * @returns {Promise<any>}
   */
  async call(method, path, body, { once, signal, ...unknown } = {}) {
    rejectUnknown(unknown);
    // Any other text would become a part of the host name, which receives the token.
    if (!path.startsWith("/")) throw new TypeError(`The path "${path}" must start with a slash.`);
    const plan = { ...(body !== undefined && post(path, body)), method: method.toUpperCase(), path, once, signal };
    if (plan.body && /^(GET|HEAD)$/.test(plan.method)) throw new TypeError(`A ${method} request cannot have a body.`);
    return (await this.#transport.json(plan)).body;
  }

  /**
   * Closes the consumers, flushes the producers, and then ends all other requests. Throws if a record has failed.
   * @param {{signal?: AbortSignal}} options The signal ends the wait, and fails the records that are not stored yet.
   */
  async close({ signal } = {}) {
    // Running handlers may still append.
    await abortable(Promise.all(Array.from(this.#consumers, consumer => consumer.close())), [signal]).catch(ignore);
    const results = await Promise.allSettled(Array.from(this.#producers, producer => producer.close({ signal })));
    this.#transport.closing.abort(closedError("client"));
    for (const result of results) if (result.status === "rejected") throw result.reason;
  }
}

/** @param {string} stream @param {number} [shard] */
function recordsPath(stream, shard) {
  checkNumber("shard", shard ?? 0);
  return `/v1/streams/${segment(stream)}${shard === undefined ? "" : `/shards/${shard}`}/records`;
}

/** @param {string} sql @param {SqlParameters | undefined} params @param {string} format @param {SqlOptions} options */
function sqlPlan(sql, params, format, { fresh, timeoutMs = 60_000, signal, ...unknown }) {
  rejectUnknown(unknown);
  checkNumber("timeoutMs", timeoutMs, 1000, 3_600_000);
  return { ...post("/v1/sql", { sql, params }), query: () => ({ format, fresh }), timeoutMs, signal };
}

/**
 * @param {string[]} columns The server makes these names unique.
 * @param {unknown[][]} rows
 * @returns {any[]}
 */
function toObjects(columns, rows) {
  return rows.map(row => Object.fromEntries(columns.map((name, index) => [name, row[index]])));
}

// MARK: Webhooks

/**
 * A verified webhook delivery. The signature covers `id` and `body`, but not the other properties.
 * @template [T=any]
 * @typedef {object} Webhook
 * @property {string} id Stays the same across retries. Store recent IDs to deduplicate deliveries.
 * @property {Uint8Array} body
 * @property {() => T} json Parses the body without rounding integers.
 * @property {number} delivery The attempt's number, starting at 1.
 * @property {string} [subscription]
 * @property {string} [key]
 */

/**
 * Verifies the signature and the timestamp of a webhook request.
 * @template [T=any]
 * @param {string | string[]} secret The subscription's secret, or several during a rotation.
 * @param {Headers | Record<string, string | string[] | undefined>} headers
 * @param {Uint8Array | ArrayBuffer | string} body The request body, exactly as it was received.
 * @param {{toleranceMs?: number}} options The limit for the timestamp's age. The default is five minutes.
 * @returns {Promise<Webhook<T>>}
 * @throws {WebhookVerificationError}
 */
export async function verifyWebhook(secret, headers, body, { toleranceMs = 300_000, ...unknown } = {}) {
  rejectUnknown(unknown);
  checkNumber("toleranceMs", toleranceMs, 0, Infinity);
  const bytes = typeof body === "string" ? utf8(body) : body instanceof ArrayBuffer ? new Uint8Array(body) : body;
  if (!(bytes instanceof Uint8Array)) throw new TypeError("body must be the raw request body, not parsed JSON.");
  const entries = Symbol.iterator in headers ? [.../** @type {Headers} */ (headers)] : Object.entries(headers);
  const fields = new Map(entries.map(([name, value]) => [name.toLowerCase(), [value].flat().join(" ")]));
  const [id, timestamp] = [fields.get("webhook-id") ?? "", fields.get("webhook-timestamp") ?? ""];
  if (!/^\d+$/.test(timestamp) || Math.abs(Date.now() - 1000 * Number(timestamp)) > toleranceMs) {
    const message = `The header webhook-timestamp is missing, invalid, or over ${toleranceMs} ms from the local clock.`;
    throw new WebhookVerificationError("not_genuine", message);
  }
  const signed = await new Blob([`${id}.${timestamp}.`, bytes]).arrayBuffer();
  const signatures = fields.get("webhook-signature")?.match(/\bv1,[A-Za-z\d+/]{43}=/g)?.slice(0, 16) ?? [];
  for (const text of [secret].flat()) {
    const [, encoded] = /^\s*(?:whsec_)?([A-Za-z\d+/]{16,}=*)\s*$/.exec(text) ?? [];
    if (!encoded) throw new TypeError("secret must be the subscription's signing secret, which starts with whsec_.");
    const algorithm = { name: "HMAC", hash: "SHA-256" };
    const hmac = await crypto.subtle.importKey("raw", fromBase64(encoded), algorithm, false, ["verify"]);
    for (const signature of signatures) {
      if (!(await crypto.subtle.verify("HMAC", hmac, fromBase64(signature.slice(3)), signed))) continue;
      const [key, subscription] = [fields.get("millrace-key"), fields.get("millrace-subscription")];
      const json = () => parseJson(new TextDecoder().decode(bytes));
      const delivery = Number(fields.get("millrace-delivery") ?? 1);
      return { id, body: bytes, json, delivery, subscription, key: key && percentDecoded(key) };
    }
  }
  const message = "The signature does not match. Check the secret, and that the body is the raw request body.";
  throw new WebhookVerificationError("not_genuine", message);
}

/**
 * Unlike `decodeURIComponent`, accepts invalid UTF-8.
 * @param {string} text
 */
function percentDecoded(text) {
  return new URLSearchParams(`text=${text.replace(/[+&]/g, encodeURIComponent)}`).get("text") ?? "";
}
