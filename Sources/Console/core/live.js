// Reads server-sent events, and resumes them after outages. Unlike EventSource, it can report the server's errors.
import { ApiError, open } from "./api.js";
import { childController, connection, isCongested, sleep, whenActive } from "./connection.js";
import { parse } from "./json.js";

/** Browsers allow six HTTP/1.1 connections to a server, shared by all tabs. */
const CONNECTIONS_MAX = 2;
/** While the browser is out of connections, readers take turns: each reads for `TURN_MS` and then waits. */
const TURN_MS = 500;
const BETWEEN_TURNS_MS = 1500;
/** A connection counts as broken when a heartbeat is this late. */
const HEARTBEAT_GRACE_MS = 10_000;

/** @type {Set<AbortSignal>} */
const readers = new Set();

/**
 * @typedef {object} Listener
 * @property {(name: string, data: any, id: string) => void} onEvent Receives every event, with its data parsed.
 * @property {(state: "live" | "reconnecting") => void} [onState]
 */

/**
 * Follows an event stream until `signal` aborts or the event `end` arrives. It disconnects while the tab is hidden,
 * when heartbeats stop, and to let other requests through. It always resumes after the last event.
 * @param {import("./api.js").Request} request
 * @param {AbortSignal} signal
 * @param {Listener} listener
 * @throws {ApiError} if the server rejects the request permanently.
 */
export async function follow(request, signal, { onEvent, onState }) {
  if ([...readers].filter(reader => !reader.aborted).length >= CONNECTIONS_MAX) {
    throw new Error(`A tab can have at most ${CONNECTIONS_MAX} live connections.`);
  }
  const reader = childController(signal);
  readers.add(reader.signal);
  /** @type {Record<string, string>} */
  const headers = { Accept: "text/event-stream", ...request.headers };
  // A filtered read is silent while it scans, so its turn must last until an event or a heartbeat.
  const isFiltered = Boolean(request.query?.where || request.query?.key);
  connection.addEventListener("lost", () => onState?.("reconnecting"), { signal: reader.signal });
  try {
    for (let delayMs = 500; ; delayMs = Math.min(delayMs * 2, 10_000)) {
      await whenActive(signal);
      const attempt = childController(signal);
      connection.addEventListener("lost", () => attempt.abort(), { signal: attempt.signal });
      document.addEventListener("visibilitychange", () => attempt.abort(), { signal: attempt.signal });
      let [isTurnOver, heartbeatMs, watchdog] = [false, Infinity, 0];
      const endTurn = () => {
        isTurnOver = true;
        attempt.abort();
      };
      const expectData = () => {
        clearTimeout(watchdog);
        if (isCongested() && !isFiltered) watchdog = setTimeout(endTurn, TURN_MS);
        else if (heartbeatMs < Infinity) watchdog = setTimeout(() => attempt.abort(), heartbeatMs + HEARTBEAT_GRACE_MS);
      };
      connection.addEventListener("congested", endTurn, { signal: attempt.signal });
      try {
        const response = await open({ ...request, headers }, attempt.signal);
        if (response.status === 204 || !response.body) return onEvent("end", {}, "");
        onState?.("live");
        const turnEnd = performance.now() + TURN_MS;
        for await (const { name, data, id } of events(response.body, expectData)) {
          if (signal.aborted) return;
          if (id) headers["Last-Event-ID"] = id;
          if (name !== "open" && name !== "problem") delayMs = 500;
          if (data) {
            const parsed = parse(data);
            if (name === "problem" && parsed.retryable === false) throw new ApiError(parsed);
            if (name === "open") heartbeatMs = Number(parsed.heartbeat_ms ?? Infinity);
            onEvent(name, parsed, id);
          }
          if (name === "end") return;
          if (name === "open") expectData();
          else if (isCongested() && performance.now() > turnEnd) endTurn();
        }
      } catch (error) {
        if (!attempt.signal.aborted && !(error instanceof ApiError && error.isTransient && error.code !== "damaged"))
          throw error;
      } finally {
        clearTimeout(watchdog);
        attempt.abort();
      }
      if (signal.aborted) return;
      if (!isTurnOver) onState?.("reconnecting");
      await sleep(isTurnOver ? BETWEEN_TURNS_MS : delayMs, signal);
    }
  } finally {
    readers.delete(reader.signal);
    reader.abort();
  }
}

/**
 * Yields the complete events of a response body until it ends or breaks. A heartbeat is an event without data.
 * @param {ReadableStream<Uint8Array>} body
 * @param {() => void} [onChunk] Runs whenever bytes arrive.
 */
export async function* events(body, onChunk) {
  const reader = body.getReader();
  const decoder = new TextDecoder();
  let pending = "";
  let event = { name: "message", data: "", id: "" };
  for (;;) {
    const chunk = await reader.read().catch(() => null);
    if (!chunk?.value) return;
    onChunk?.();
    const lines = decoder.decode(chunk.value, { stream: true }).split("\n");
    lines[0] = pending + lines[0];
    pending = lines.pop() ?? "";
    for (const line of lines) {
      const value = line.slice(line.indexOf(":") + 1).trim();
      if (line.startsWith("event:")) event.name = value;
      else if (line.startsWith("id:")) event.id = value;
      else if (line.startsWith("data:")) event.data += value + "\n";
      else if (line === "") {
        yield event;
        event = { name: "message", data: "", id: "" };
      }
    }
  }
}
