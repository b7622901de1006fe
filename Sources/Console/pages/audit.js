// The audit log, newest first, with filters.
import { ApiError, call } from "../core/api.js";
import { h } from "../core/dom.js";
import { TIME_ZONE, fullTime, localTime, plural } from "../core/format.js";
import { href, navigate, withQuery } from "../core/router.js";
import { badge, button, emptyState, facts, pageHeader } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { field, valuesOf } from "../ui/form.js";
import { timeField, timeFrom } from "../ui/inputs.js";
import { listView } from "../ui/resource.js";

/**
 * @typedef {object} Entry
 * @property {string} offset
 * @property {string} time
 * @property {string | null} token
 * @property {string | null} address
 * @property {string} node
 * @property {string} operation
 * @property {string} method
 * @property {string} path
 * @property {string} [target]
 * @property {number | null} status
 * @property {string | null} code
 * @property {string} request_id
 * @property {boolean} [dry_run]
 * @property {number} [refusals_omitted]
 * @property {number} [entries_lost]
 */

const PAGE_SIZE = 50;
/** The server cannot filter entries, so the console searches up to this many for one page. */
const SEARCHED_MAX = 10_000;

/** @param {Entry} entry */
const isFailure = ({ status }) => status === null || status >= 400;

/** @param {Entry} entry */
function resultBadges(entry) {
  return [
    badge(entry.status ?? "No response", entry.status === null ? "warn" : isFailure(entry) ? "bad" : "good"),
    entry.dry_run && [" ", badge("Dry run")],
    Boolean(entry.refusals_omitted || entry.entries_lost) && [" ", badge("Gap before", "warn")],
  ];
}

/** @param {Entry} entry */
function entryDetails(entry) {
  return facts([
    ["Time", fullTime(entry.time)],
    ["Request", h("span", { class: "mono" }, `${entry.method} ${entry.path}`)],
    entry.target ? ["Target", h("span", { class: "mono" }, entry.target)] : null,
    ["Operation", h("a", { href: `/docs#${encodeURIComponent(entry.operation)}` }, entry.operation || "Unknown")],
    [
      "Result",
      entry.status === null
        ? "The client disconnected first. The request may have been applied."
        : [entry.status, entry.code && ` ${entry.code}`],
    ],
    ["Token", entry.token ?? "None"],
    ["Client address", entry.address ?? "None: written by the command line"],
    ["Node", entry.node],
    ["Request ID", h("span", { class: "mono" }, entry.request_id)],
    entry.refusals_omitted
      ? ["Not recorded", `${plural(entry.refusals_omitted, "rejected request")} before this one`]
      : null,
    entry.entries_lost ? ["Only in the node's log", `${plural(entry.entries_lost, "request")} before this one`] : null,
  ]);
}

/** @param {URLSearchParams} query */
function filterForm(query) {
  const before = query.get("before") ?? "";
  /** @param {SubmitEvent & {currentTarget: HTMLFormElement}} event */
  const onsubmit = event => {
    event.preventDefault();
    const values = valuesOf(event.currentTarget);
    navigate(
      href("audit", "", {
        search: values.search.trim(),
        result: values.result,
        before: values.before && timeFrom(values, "before"),
      }),
    );
  };
  return h(
    "form",
    { class: "filters", role: "search", onsubmit },
    field({
      name: "search",
      label: "Search",
      type: "search",
      value: query.get("search"),
      placeholder: "Token, path, address or request ID",
    }),
    field({
      name: "result",
      label: "Result",
      value: query.get("result"),
      options: [
        ["", "All"],
        ["failed", "Failed"],
        ["succeeded", "Succeeded"],
      ],
    }),
    timeField({ name: "before", label: "Before", value: Number.isNaN(Date.parse(before)) ? null : before }),
    h("button", { type: "submit", class: "button" }, "Apply"),
  );
}

/** @param {import("../core/router.js").Route} route */
export default function audit({ query, signal }) {
  const words = (query.get("search") ?? "").toLowerCase().split(/\s+/).filter(Boolean);
  const result = query.get("result");
  const isFiltered = words.length > 0 || Boolean(result);
  const start = query.get("page_token") || (query.get("before") ? `@${query.get("before")}` : "tail");
  /**
   * The log has one shard, so an offset serves as the page token.
   * @param {string} from
   */
  const request = from => ({
    path: "/v1/streams/_audit/records:browse",
    query: { shard: 0, from, limit: isFiltered ? 1000 : PAGE_SIZE },
  });

  /** @param {Entry} entry */
  function matches(entry) {
    const text = [
      entry.token,
      entry.method,
      entry.path,
      entry.operation,
      entry.status,
      entry.code,
      entry.address,
      entry.request_id,
    ]
      .join(" ")
      .toLowerCase();
    return words.every(word => text.includes(word)) && (!result || isFailure(entry) === (result === "failed"));
  }

  /** @param {AbortSignal} attempt */
  async function load(attempt) {
    /** @type {Entry[]} */
    const items = [];
    let [from, searched] = [start, 0];
    while (from && items.length < PAGE_SIZE && searched < SEARCHED_MAX) {
      const { records, has_older: hasOlder } = await call(request(from), attempt).catch(error => {
        if (error instanceof ApiError && error.code === "stream_not_found") return { records: [], has_older: false };
        throw error;
      });
      let used = 0;
      for (; used < records.length && items.length < PAGE_SIZE; used += 1) {
        const entry = { ...JSON.parse(records[used].value.text), offset: records[used].offset };
        if (matches(entry)) items.push(entry);
      }
      searched += used;
      from = used > 0 && (hasOlder || used < records.length) ? records[used - 1].offset : "";
    }
    const summary =
      isFiltered &&
      `Searched ${plural(searched, "entry", "entries")}.${from ? " The next page continues with older ones." : ""}`;
    return { items, next_page_token: from, summary };
  }

  const list = listView({
    signal,
    label: "Audit log",
    load,
    everyMs: isFiltered ? 0 : 5000,
    key: entry => entry.offset,
    details: entryDetails,
    columns: [
      {
        title: `Time (${TIME_ZONE})`,
        secondary: true,
        cell: ({ time }) => h("time", { datetime: time, title: fullTime(time) }, localTime(time).slice(0, 19)),
      },
      {
        title: "Token",
        secondary: true,
        cell: ({ token }) =>
          token === null
            ? h("span", { class: "muted" }, "None")
            : h(
                "a",
                { class: "clipped", href: withQuery({ search: token, page_token: null, open: null }), title: token },
                token,
              ),
      },
      {
        title: "Request",
        grow: true,
        cell: entry => h("span", { class: "mono", title: entry.path }, `${entry.method} ${entry.path}`),
      },
      { title: "Result", cell: resultBadges },
      { title: "Address", secondary: true, cell: entry => entry.address },
    ],
    empty: () =>
      isFiltered || start !== "tail"
        ? emptyState(
            "No matching entries",
            "No entry in this part of the log matches.",
            button("Clear the filters", href("audit")),
          )
        : emptyState("No entries yet", [
            "The server records administrative requests once a token exists, or with the setting ",
            h("code", null, "audit"),
            ".",
          ]),
  });
  return [
    pageHeader({
      title: "Audit log",
      description: "Administrative requests, including rejected ones.",
      actions: curlButton(request(start)),
    }),
    filterForm(query),
    list.node,
  ];
}
