// Tracks whether the server is reachable, and schedules repeated work around outages and hidden tabs.

/** Emits `lost`, `restored`, `congested` and `unauthenticated`. */
export const connection = new EventTarget();

/** A request that takes longer than this may be waiting for a connection, or for a server that hangs. */
export const STALL_MS = 1500;
const PROBE_TIMEOUT_MS = 7000;
const CONGESTION_MS = 300_000;

let isLost = false;
let isCheckingStall = false;
let congestedUntilMs = 0;

/**
 * Whether the browser seems to have run out of connections. It allows six HTTP/1.1 connections to a server, shared by
 * all tabs, so live connections in other windows can block every request.
 */
export function isCongested() {
  return performance.now() < congestedUntilMs;
}

/** Whether the server responds. A status of 500 or above is from a proxy. */
async function isReachable() {
  const probe = new AbortController();
  const timer = setTimeout(() => probe.abort(), PROBE_TIMEOUT_MS);
  return fetch("/livez", { cache: "no-store", signal: probe.signal })
    .then(
      ({ status }) => status < 500,
      () => false,
    )
    .finally(() => clearTimeout(timer));
}

/**
 * Reports that a request has had no response for `STALL_MS`. If a trivial request stalls too, the live connections are
 * released, and if that does not help, the server counts as lost.
 */
export async function reportStall() {
  if (isLost || isCheckingStall) return;
  isCheckingStall = true;
  const timer = setTimeout(() => {
    congestedUntilMs = performance.now() + CONGESTION_MS;
    connection.dispatchEvent(new Event("congested"));
  }, STALL_MS);
  const isUp = await isReachable();
  clearTimeout(timer);
  isCheckingStall = false;
  if (isUp) return;
  congestedUntilMs = 0;
  reportLost();
}

/**
 * Returns the result of a dynamic `import`. A browser never retries a module that failed to load, so after a failure
 * during an outage, the page reloads when the server is back.
 * @template Module
 * @param {Promise<Module>} loading
 */
export async function imported(loading) {
  try {
    return await loading;
  } catch (error) {
    if (await isReachable()) {
      console.error(error);
      throw new Error("A part of the console did not load. Reload the page.");
    }
    connection.addEventListener("restored", () => location.reload());
    reportLost();
    throw new Error("The server did not respond. This page reloads when the server is back.");
  }
}

/** Reports that the server did not respond. Probes it until it does. */
export async function reportLost() {
  if (isLost) return;
  isLost = true;
  connection.dispatchEvent(new Event("lost"));
  for (let delayMs = 300; isLost; delayMs = Math.min(delayMs * 1.5, 3000)) {
    await sleep(delayMs);
    if (!document.hidden) isLost = !(await isReachable());
  }
  connection.dispatchEvent(new Event("restored"));
}

/**
 * Resolves after `ms`, or earlier if `signal` aborts or the connection is restored.
 * @param {number} ms
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(ms, signal) {
  return new Promise(resolve => {
    if (signal?.aborted) return resolve();
    const done = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", done);
      connection.removeEventListener("restored", done);
      resolve();
    };
    const timer = setTimeout(done, ms);
    signal?.addEventListener("abort", done);
    connection.addEventListener("restored", done);
  });
}

/**
 * Resolves when the tab is visible and the server is reachable, or when `signal` aborts.
 * @param {AbortSignal} signal
 */
export async function whenActive(signal) {
  while ((document.hidden || isLost) && !signal.aborted) {
    const waiting = childController(signal);
    document.addEventListener("visibilitychange", () => waiting.abort(), { signal: waiting.signal });
    await sleep(60_000, waiting.signal);
    waiting.abort();
  }
}

/**
 * Returns a controller that also aborts when `parent` does. Abort it to release it.
 * @param {AbortSignal} [parent]
 */
export function childController(parent) {
  const child = new AbortController();
  if (parent?.aborted) child.abort();
  parent?.addEventListener("abort", () => child.abort(), { signal: child.signal });
  return child;
}

/**
 * Runs `work` now, and again `everyMs` after each run ends, until `signal` aborts. It does not run again while the tab
 * is hidden or the server is unreachable. `work` must handle its own errors.
 * @param {AbortSignal} signal
 * @param {number | (() => number)} everyMs
 * @param {() => Promise<unknown>} work
 */
export async function poll(signal, everyMs, work) {
  while (!signal.aborted) {
    await work();
    await sleep(typeof everyMs === "number" ? everyMs : everyMs(), signal);
    await whenActive(signal);
  }
}
