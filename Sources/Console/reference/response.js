// Sends a request from the API reference, and shows its response while it arrives.
import { target } from "../core/api.js";
import { h, replace } from "../core/dom.js";
import { bytes, count } from "../core/format.js";
import { RawJSON, stringify } from "../core/json.js";
import { badge, button, notice } from "../ui/basics.js";
import { jsonView } from "../ui/json-view.js";

/** Of a streamed response, only this many of the last characters are kept. */
const STREAMED_LENGTH_MAX = 100_000;
const CONNECTIONS_MAX = 2;
const REDRAW_MS = 200;

/**
 * The requests in progress, oldest first.
 * @type {Set<AbortController>}
 */
const active = new Set();

/**
 * @param {import("../core/api.js").Request} request
 * @param {string} token
 * @throws {Error} if the browser cannot send a header.
 */
function browserRequest(request, token) {
  const entries = Object.entries({ ...(token && { Authorization: `Bearer ${token}` }), ...request.headers });
  // Header values are bytes, which the server reads as UTF-8.
  const headers = new Headers();
  for (const [name, value] of entries) headers.set(name, String.fromCharCode(...new TextEncoder().encode(value)));
  const result = new Request(target(request), {
    method: request.method,
    headers,
    body: request.body === undefined ? undefined : stringify(request.body),
    cache: "no-store",
  });
  const [dropped] = entries.find(([name]) => !result.headers.has(name)) ?? [];
  if (dropped) throw new Error(`A browser cannot send the header ${dropped}. Use the curl command instead.`);
  return result;
}

/** @param {ReadableStream<Uint8Array>} body @param {HTMLElement} place */
async function showStream(body, place) {
  const output = h("pre", { class: "output", tabindex: 0, role: "group", "aria-label": "Response body" });
  const note = h("p", { class: "hint" });
  replace(place, output, note);
  const reader = body.getReader();
  const decoder = new TextDecoder();
  let [text, size, isCut, timer] = ["", 0, false, 0];
  const redraw = () => {
    timer = 0;
    const isFollowing = output.scrollHeight - output.scrollTop - output.clientHeight < 24;
    output.textContent = text;
    if (isFollowing) output.scrollTop = output.scrollHeight;
    replace(
      note,
      `${bytes(size)} received.`,
      isCut && ` Only the last ${count(STREAMED_LENGTH_MAX)} characters are shown.`,
    );
  };
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      size += chunk.value.length;
      text += decoder.decode(chunk.value, { stream: true });
      isCut ||= text.length > STREAMED_LENGTH_MAX;
      text = text.slice(-STREAMED_LENGTH_MAX);
      timer ||= setTimeout(redraw, REDRAW_MS);
    }
  } finally {
    clearTimeout(timer);
    redraw();
  }
}

/** @param {Response} response @param {HTMLElement} place */
async function showBody(response, place) {
  const type = response.headers.get("Content-Type") ?? "";
  if (!response.body || [204, 304].includes(response.status)) return;
  if (type.startsWith("application/x-tar")) {
    await response.body.cancel();
    replace(
      place,
      notice(
        "info",
        "The response is an archive, so the download was cancelled. To save it, add ",
        h("code", null, "-o backup.tar"),
        " to the curl command.",
      ),
    );
  } else if (/^application\/([\w.]+\+)?json/.test(type)) {
    replace(place, jsonView(new RawJSON(await response.text()), "Response body"));
  } else {
    await showStream(response.body, place);
  }
}

export function responseViewer() {
  const node = h("div", { class: "response stack" });
  let current = new AbortController();

  /** @param {Request} request @param {AbortController} controller */
  async function run(request, controller) {
    const summary = h(
      "div",
      { class: "row", role: "status" },
      h("span", { class: "muted" }, "Waiting for the response…"),
    );
    const stop = button("Stop", () => controller.abort(), { small: true, icon: "close" });
    const [headers, body] = [h("div", { hidden: true }), h("div", { class: "view" })];
    replace(node, h("div", { class: "toolbar" }, summary, stop), body, headers);
    const start = performance.now();
    /** @type {Response | undefined} */
    let response;
    try {
      response = await fetch(request, { signal: controller.signal });
      replace(
        summary,
        badge(`${response.status} ${response.statusText}`.trim(), response.status < 400 ? "good" : "bad"),
        h("span", { class: "muted" }, `after ${count(Math.round(performance.now() - start))} ms`),
      );
      replace(
        headers,
        h(
          "details",
          null,
          h("summary", null, "Response headers"),
          h("pre", null, [...response.headers].map(pair => pair.join(": ")).join("\n")),
        ),
      );
      headers.hidden = false;
      await showBody(response, body);
    } catch {
      if (!response) replace(summary);
      summary.append(
        controller.signal.aborted
          ? badge("Stopped")
          : badge(response ? "Connection lost" : "Cannot reach the server", "bad"),
      );
      if (!response && request.method !== "GET") replace(body, notice("warn", "The request may have taken effect."));
    } finally {
      active.delete(controller);
      if (document.activeElement === stop)
        node.parentElement?.querySelector(/** @type {"button"} */ ("[type=submit]"))?.focus();
      stop.remove();
    }
  }

  return {
    node,
    stop: () => current.abort(),
    /**
     * Starts a request. If too many are open, the oldest is stopped.
     * @param {import("../core/api.js").Request} request
     * @param {string} token
     */
    send(request, token) {
      const prepared = browserRequest(request, token);
      current.abort();
      active.delete(current);
      for (const old of [...active].slice(0, 1 - CONNECTIONS_MAX)) old.abort();
      active.add((current = new AbortController()));
      run(prepared, current);
    },
  };
}
