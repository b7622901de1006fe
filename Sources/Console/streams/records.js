// The Records tab: filters, a page of records that follows the stream at its tail, and links to the other pages.
import { ApiError, path } from "../core/api.js";
import { curl } from "../core/curl.js";
import { h } from "../core/dom.js";
import { TIME_ZONE, count, localTime, plural } from "../core/format.js";
import { href, withQuery } from "../core/router.js";
import { store, stored } from "../core/storage.js";
import { badge, button, emptyState, notice } from "../ui/basics.js";
import { codeBlock, curlButton } from "../ui/copy.js";
import { showError } from "../ui/form.js";
import { icon } from "../ui/icon.js";
import { cut } from "../ui/json-view.js";
import { scanProgress } from "../ui/sql.js";
import { table } from "../ui/table.js";
import { view } from "../ui/view.js";
import { SHARDS_TOGETHER_MAX, filterForm } from "./filter-form.js";
import { recordDetails } from "./record-view.js";
import { PAGE_SIZE, ROWS_MAX, RecordWindow, browseRequest, liveRequest, loadPage, recordID } from "./record-window.js";
import { WHOLE_VALUE, fieldColumns } from "./value-columns.js";

/** @typedef {import("./stream-table.js").Stream} Stream */
/** @typedef {import("./record-window.js").Selection} Selection */

const REDRAW_INTERVAL_MS = 150;

/** @type {Record<RecordWindow["state"], [string, import("../ui/basics.js").Tone]>} */
const STATES = {
  history: ["History", "neutral"],
  scanning: ["Searching", "info"],
  connecting: ["Connecting", "neutral"],
  live: ["Live", "good"],
  reconnecting: ["Reconnecting", "warn"],
  sampling: ["Sampling", "warn"],
  paused: ["Paused", "neutral"],
  ended: ["Stopped", "bad"],
  closed: ["End of stream", "neutral"],
};

/**
 * Interprets the URL. `from` is a position of the API: `earliest`, `@TIME` and an offset read forward, whereas `-N` and
 * `tail` start at the end. The links between pages add `cursor`, `direction` and `order`.
 * @param {URLSearchParams} query
 */
function positionOf(query) {
  const from = query.get("from")?.trim() || null;
  const cursor = query.get("cursor");
  const last = /^-\d+$/.test(from ?? "") ? -Number(from) : null;
  const onlyNew = !cursor && (from === "tail" || last === 0);
  const isOldestFirst = from !== null && from !== "tail" && last === null;
  const position = cursor
    ? { cursor, direction: query.get("direction") ?? "backward", limit: PAGE_SIZE }
    : isOldestFirst
      ? { from, direction: "forward", limit: PAGE_SIZE }
      : onlyNew
        ? { from: "tail", direction: "forward", limit: 1 }
        : { direction: "backward", limit: Math.min(last ?? PAGE_SIZE, ROWS_MAX) };
  return { position, isOldestFirst: isOldestFirst || query.get("order") === "oldest" };
}

/**
 * Whether the stream now ends before a cursor that the server has issued.
 * @param {RecordWindow} shown
 */
const wasRestored = ({ failure }) => failure instanceof ApiError && failure.code === "beyond_tail";

/** @param {Selection} selection @param {RecordWindow} shown @param {boolean} isAppendable */
function noRecordsState({ stream, shard, key, where, select }, shown, isAppendable) {
  const waiting = shown.isFollowing ? " New records appear here as they arrive." : "";
  if (shown.state === "scanning") return null;
  if (key || where || (select && shown.progress.scanned > 0n)) {
    const text =
      shown.hasOlder || !shown.isFollowing
        ? "The part of the stream that was searched has no match. Select Older or Newer to search further."
        : where || select
          ? `The search covered ${plural(shown.progress.scanned, "record")}.`
          : "The key must match exactly.";
    return emptyState(where || select ? "No matching records" : "No records with this key", text + waiting);
  }
  if (shown.hasOlder || shown.state === "history")
    return emptyState("No records at this position", `Use the links above to see other records.${waiting}`);
  const example = { method: "POST", path: path`/v1/streams/${stream}/records`, body: { item: "teapot" } };
  return emptyState(
    shard ? "This shard has no records" : "This stream has no records",
    waiting,
    !shard && isAppendable && codeBlock(curl(example), "Copy the command"),
  );
}

/** @param {Selection & {tab?: string}} selection @param {RecordWindow} shown @param {boolean} isOldestFirst */
function pageLinks({ stream, ...filters }, shown, isOldestFirst) {
  /** @param {string} direction @param {string} cursor */
  const link = (direction, cursor) =>
    withQuery({ from: null, open: null, cursor, direction, order: isOldestFirst ? "oldest" : null });
  return h(
    "nav",
    { class: "actions", "aria-label": "Pages" },
    button("Earliest", href("streams", stream, { ...filters, from: "earliest" }), {
      small: true,
      disabled: !shown.hasOlder,
    }),
    button("Older", link("backward", shown.older), { small: true, icon: "left", disabled: !shown.hasOlder }),
    button(["Newer", icon("right")], link("forward", shown.newer), { small: true, disabled: shown.isFollowing }),
    button("Latest", href("streams", stream, filters), { small: true, disabled: shown.isFollowing && !isOldestFirst }),
  );
}

/**
 * @param {Stream} stream
 * @param {URLSearchParams} query
 * @param {AbortSignal} signal
 * @param {() => unknown} onEnd Called when the server ends the live read, as it does when the stream is deleted.
 * @param {() => boolean} isAppendable
 */
export function recordsTab(stream, query, signal, onEnd, isAppendable) {
  const isWide = stream.shards > SHARDS_TOGETHER_MAX;
  const selection = {
    stream: stream.name,
    shard: query.get("shard") || (isWide ? "0" : null),
    key: query.get("key"),
    where: query.get("where"),
    select: query.get("select"),
  };
  const filters = filterForm(stream, selection, query.get("from") ?? "");
  const { position, isOldestFirst } = positionOf(query);
  /** @type {Set<string>} */
  const expanded = new Set();
  /** @type {Set<string>} */
  const fieldNames = new Set();
  let redrawTimer = 0;

  /**
   * Returns null if the filter is rejected, which the form then shows.
   * @param {AbortSignal} loading
   */
  async function load(loading) {
    const page = await loadPage(selection, position, loading).catch(error => {
      const subject = error instanceof ApiError && (error.problem.clause ?? error.problem.parameter);
      if (subject !== "where" && subject !== "select") throw error;
      showError(filters, error, { where: selection.where ?? "", select: selection.select ?? "" });
      return null;
    });
    if (!page) return null;
    /** @type {RecordWindow} */
    const shown = new RecordWindow(selection, page, loading, () => {
      if (shown.state === "ended" || shown.state === "closed") onEnd();
      if (redrawTimer) return;
      redrawTimer = setTimeout(() => {
        redrawTimer = 0;
        list.redraw();
      }, REDRAW_INTERVAL_MS);
    });
    // A link to an erased record must not open the next one.
    const [first, from] = [page.records[0], query.get("from") ?? ""];
    if (query.has("open") && first && (first.offset === from || !/^\d+$/.test(from))) expanded.add(recordID(first));
    start(shown, loading);
    return shown;
  }

  /**
   * Fills the page, and then follows the stream if the page reaches its tail.
   * @param {RecordWindow} shown
   * @param {AbortSignal} loading
   */
  async function start(shown, loading) {
    if (selection.key || selection.where || selection.select) await shown.scan(position);
    // The latest page of a busy stream already has newer records when it arrives.
    const isAtTail = !shown.hasNewer || !(position.cursor || position.from);
    if (!isAtTail || shown.failure || loading.aborted) return;
    if (expanded.size > 0) shown.pause();
    else shown.resume();
  }

  /** @param {RecordWindow} shown */
  function scanState(shown) {
    const { scanned, remaining, wasStopped } = shown.progress;
    if (shown.state === "scanning")
      return scanProgress(
        scanned,
        remaining,
        button("Stop", () => shown.stopScan(), { small: true }),
      );
    return (
      wasStopped &&
      notice(
        "info",
        `The search stopped after ${plural(scanned, "record")}, with ${count(remaining)} left. Select ${position.direction === "backward" ? "Older" : "Newer"} to continue it.`,
      )
    );
  }

  /** @param {import("./record-view.js").StoredRecord} record */
  function details(record) {
    const whole = href("streams", stream.name, { shard: record.shard, from: record.offset, open: true });
    return h(
      "div",
      { class: "stack" },
      selection.select &&
        h(
          "p",
          { class: "muted" },
          "This value is the result of Select. ",
          h("a", { href: whole }, "Show the stored record"),
        ),
      recordDetails(stream.name, record),
    );
  }

  /** @param {string} title @param {boolean} isWhole */
  function formatButton(title, isWhole) {
    const onclick = () => {
      store("whole-values", isWhole);
      list.redraw();
    };
    return h("button", { type: "button", "aria-pressed": Boolean(stored("whole-values")) === isWhole, onclick }, title);
  }

  /** @param {RecordWindow} shown */
  function controls(shown) {
    const hasToggle = shown.state !== "history" && shown.state !== "scanning";
    const toggle = () => {
      expanded.clear();
      if (shown.isFollowing) shown.pause();
      else shown.resume();
      list.redraw();
    };
    const request = () => {
      if (shown.isFollowing) return liveRequest(selection, { cursor: shown.older });
      if (!hasToggle) return browseRequest(selection, position);
      return browseRequest(selection, { cursor: shown.newer, limit: shown.records.length || null });
    };
    return h(
      "div",
      { class: "record-controls toolbar" },
      h(
        "div",
        { class: "row" },
        h("span", { role: "status", class: "record-state" }, badge(...STATES[shown.state])),
        hasToggle &&
          shown.state !== "closed" &&
          !wasRestored(shown) &&
          button(shown.isFollowing ? "Pause" : "Resume", toggle, {
            small: true,
            icon: shown.isFollowing ? "pause" : "play",
          }),
        h("span", { class: "muted small record-order" }, isOldestFirst ? "Oldest first" : "Newest first"),
      ),
      curlButton(request, { small: true }),
      h("div", { class: "segments" }, formatButton("Columns", false), formatButton("JSON", true)),
      pageLinks({ ...selection, tab: stream.table ? "records" : undefined }, shown, isOldestFirst),
    );
  }

  /** @param {RecordWindow} shown */
  function recordTable(shown) {
    return table({
      label: "Records",
      rows: isOldestFirst ? shown.records : shown.records.reverse(),
      key: recordID,
      columns: [
        {
          title: `Time (${TIME_ZONE})`,
          cell: ({ timestamp }) =>
            h(
              "time",
              { datetime: timestamp },
              h("span", { class: "secondary muted" }, localTime(timestamp).slice(0, 11)),
              localTime(timestamp).slice(11),
            ),
        },
        stream.shards > 1 && { title: "Shard", numeric: true, secondary: true, cell: record => record.shard },
        { title: "Offset", numeric: true, secondary: true, cell: record => record.offset },
        shown.records.some(({ key }) => key !== undefined) && {
          title: "Key",
          secondary: true,
          cell: ({ key }) =>
            h(
              "div",
              { class: "record-key mono truncate" },
              key === undefined ? h("span", { class: "muted" }, "–") : cut(key, 100),
            ),
        },
        ...(stored("whole-values") ? [WHOLE_VALUE] : fieldColumns(shown.records, fieldNames)),
      ],
      expand: {
        isOpen: record => expanded.has(recordID(record)),
        label: record => `Record ${record.offset} of shard ${record.shard}`,
        render: details,
        toggle(record) {
          if (!expanded.delete(recordID(record))) expanded.add(recordID(record));
          // New records would push the open one off the screen.
          if (shown.isFollowing) shown.pause();
          list.redraw();
        },
      },
    });
  }

  const list = view({
    signal,
    everyMs: 0,
    load,
    /** @returns {import("../core/dom.js").Child} */
    render: shown =>
      !shown
        ? emptyState("The filter was rejected", "Correct it, and then select Apply.")
        : [
            controls(shown),
            scanState(shown),
            shown.report.render(stream.name),
            shown.state === "sampling" &&
              notice(
                "warn",
                `Records arrive too fast to show them all. This is a sample: the newest ${PAGE_SIZE}, once per second. ` +
                  "Pause to page through every record.",
              ),
            shown.trimmed > 0n &&
              notice(
                "warn",
                `${plural(shown.trimmed, "record")} could not be shown, because the stream was trimmed first.`,
              ),
            shown.failure instanceof Error &&
              notice(
                "bad",
                wasRestored(shown)
                  ? "The stream was restored from a backup, so some of these records may no longer exist. Select Latest."
                  : `${shown.state === "history" ? "The search" : "Following"} has stopped. ${shown.failure.message}`,
              ),
            shown.records.length ? recordTable(shown) : noRecordsState(selection, shown, isAppendable()),
          ],
  });
  // On a phone, the form would push the records off the first screen.
  const isFiltered = Boolean(selection.where || selection.select || selection.key || query.get("shard"));
  const open = isFiltered || !matchMedia("(max-width: 52rem)").matches;
  return [
    h("details", { class: "record-filters", open }, h("summary", null, "Filter and position"), filters),
    isWide &&
      notice(
        "info",
        `This stream has more than ${SHARDS_TOGETHER_MAX} shards, so it is shown one shard at a time. This is shard ${selection.shard}.`,
      ),
    list.node,
  ];
}
