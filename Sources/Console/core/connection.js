// Tracks whether the server is reachable, and schedules repeated work around outages and hidden tabs.

/** Emits `lost`, `restored` and `unauthenticated`. */
export const connection = new EventTarget();

let isLost = false;

/** Reports that the server did not respond. Probes it until it does. */
export async function reportLost() {
  if (isLost) return;
  isLost = true;
  connection.dispatchEvent(new Event("lost"));
  for (let delayMs = 300; isLost; delayMs = Math.min(delayMs * 1.5, 3000)) {
    await sleep(delayMs);
    if (document.hidden) continue;
    const probe = new AbortController();
    const timer = setTimeout(() => probe.abort(), 5000);
    isLost = await fetch("/livez", { cache: "no-store", signal: probe.signal }).then(
      ({ status }) => status >= 500,
      () => true,
    );
    clearTimeout(timer);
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
