// A connector's log, which is followed live.
import { h, replace, update } from "../core/dom.js";
import { TIME_ZONE, count, fullTime, localTime } from "../core/format.js";
import { follow } from "../core/live.js";
import { navigate, rememberQuery } from "../core/router.js";
import { badge, section, segments } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { cut } from "../ui/json-view.js";
import { searchBox } from "../ui/table.js";
import { errorState } from "../ui/view.js";
import { pathOf } from "./model.js";

/** @typedef {{offset: string, timestamp: string, level: string, message: string}} Line */

const LINES_MAX = 500;
const LINE_LENGTH_MAX = 4000;
const REDRAW_MS = 250;

/** @param {string} level */
const toneOf = level => (/^(error|fatal|critical)/.test(level) ? "bad" : level.startsWith("warn") ? "warn" : "neutral");

/** @param {Line} line */
function lineView({ offset, timestamp, level, message }) {
  return h(
    "div",
    { key: offset, class: `log-line ${toneOf(level)}` },
    h("time", { datetime: timestamp, title: fullTime(timestamp) }, localTime(timestamp).slice(0, 19)),
    h("span", { class: "log-level" }, level),
    h(
      "span",
      null,
      cut(message, LINE_LENGTH_MAX),
      message.length > LINE_LENGTH_MAX &&
        h("span", { class: "muted" }, ` … (${count(message.length)} characters in all)`),
    ),
  );
}

/** @param {import("./model.js").Connector} connector @param {AbortSignal} signal */
export function logPanel(connector, signal) {
  const query = new URLSearchParams(location.search);
  const level = query.get("level") ?? "";
  let search = query.get("search") ?? "";
  const request = { path: pathOf(connector, "/logs"), query: { from: -LINES_MAX, live: "sse", batch: true } };
  /** @type {Line[]} */
  let lines = [];
  let stateBadge = () => badge("Connecting");
  let timer = 0;
  const output = h("div", {
    class: "log",
    tabindex: 0,
    role: "group",
    "aria-label": "Log lines",
    onscroll: () => scheduleRedraw(),
  });
  const state = h("span", { role: "status" }, stateBadge());
  const body = h("div", null, output);

  /** The lines stay still while the user has scrolled up to read them. */
  function redraw(isForced = false) {
    timer = 0;
    const isFollowing = isForced || output.scrollHeight - output.scrollTop - output.clientHeight < 24;
    update(state, isFollowing ? stateBadge() : badge("Paused: scroll down to follow"));
    if (!isFollowing) return;
    const shown = lines.filter(
      line => (!level || toneOf(line.level) !== "neutral") && line.message.toLowerCase().includes(search.toLowerCase()),
    );
    update(
      output,
      shown.map(lineView),
      shown.length === 0 && h("p", { class: "muted" }, lines.length ? "No line matches." : "The log is empty."),
    );
    output.scrollTop = output.scrollHeight;
  }

  function scheduleRedraw() {
    if (!timer) timer = setTimeout(redraw, REDRAW_MS);
  }

  follow(request, signal, {
    onState(current) {
      stateBadge = () => (current === "live" ? badge("Live", "good") : badge("Reconnecting", "warn"));
      scheduleRedraw();
    },
    onEvent(kind, data) {
      if (kind === "end") stateBadge = () => badge("Ended");
      if (kind === "batch") {
        lines = [
          ...lines,
          ...data
            .slice(-LINES_MAX)
            .map((/** @type {any} */ record) => ({ ...record, ...JSON.parse(record.value.text) })),
        ].slice(-LINES_MAX);
      }
      scheduleRedraw();
    },
  }).catch(error => {
    stateBadge = () => badge("Disconnected", "bad");
    redraw();
    replace(
      body,
      errorState(error, () => navigate()),
    );
  });

  return section(
    {
      title: "Log",
      description: `The last ${LINES_MAX} lines. Secrets are redacted. Time zone: ${TIME_ZONE}.`,
      actions: [state, curlButton(request)],
    },
    h(
      "div",
      { class: "toolbar" },
      searchBox("Filter lines", search, text => {
        search = text;
        rememberQuery({ search });
        redraw(true);
      }),
      segments(
        "Level",
        "level",
        [
          ["", "All"],
          ["warning", "Warnings and errors"],
        ],
        level,
      ),
    ),
    body,
  );
}
