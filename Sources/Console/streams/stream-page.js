// The page of one stream: its statistics, and tabs for its rows, records, shards, storage, users, rejected
// appends and settings.
import { ApiError, call, path } from "../core/api.js";
import { childController, imported } from "../core/connection.js";
import { h, replace, update } from "../core/dom.js";
import { ago, bytes, compact, count, fullTime } from "../core/format.js";
import { href, navigate } from "../core/router.js";
import { can } from "../core/session.js";
import { canOpen } from "../core/shell.js";
import { neighbours, watchUsers } from "../pipeline/neighbours.js";
import { actionMenu } from "../ui/action-menu.js";
import { badge, button, emptyState, facts, notice, pageHeader, section, stats, tabs } from "../ui/basics.js";
import { sparkline } from "../ui/chart.js";
import { curlButton } from "../ui/copy.js";
import { watchProblems } from "../ui/problems.js";
import { REFERENCE_COLUMNS, creatorLink, referenceKey } from "../ui/related.js";
import { listView, pageRequest } from "../ui/resource.js";
import { pager, table } from "../ui/table.js";
import { errorState, loadingState, view } from "../ui/view.js";
import { recordsTab } from "./records.js";
import { rejectionsTab } from "./rejections.js";
import { storageTab } from "./storage.js";
import { RATE_PERIOD, atLeast, isFull, manageButtons, retentionText } from "./stream-table.js";

/** @typedef {import("./stream-table.js").Stream} Stream */

/** A link with one of these parameters opens the records of a table instead of its rows. */
const RECORD_PARAMETERS = ["from", "cursor", "shard", "key", "where", "select"];

/** @param {string} name @param {URLSearchParams} query @param {Stream | null} stream */
function chooseTab(name, query, stream) {
  const available = [
    stream?.table && { id: "rows", title: "Rows" },
    can("streams:read", name) && { id: "records", title: "Records" },
    { id: "shards", title: "Shards" },
    { id: "storage", title: "Storage" },
    { id: "resources", title: "Readers and writers" },
    { id: "rejections", title: "Rejections" },
    { id: "settings", title: "Settings" },
  ].flatMap(item => (item ? [item] : []));
  const implied = RECORD_PARAMETERS.some(parameter => query.has(parameter)) ? "records" : null;
  const wanted = query.get("tab") ?? implied;
  return { available, tab: available.find(({ id }) => id === wanted)?.id ?? available[0].id };
}

/** @param {import("../core/router.js").Route} route */
export function streamPage({ name, query, signal }) {
  const request = { path: path`/v1/streams/${name}`, query: { stats: true } };
  const header = h("div");
  const panel = h("div", { class: "stack" });
  /**
   * The panel is rebuilt when the stream is deleted or replaced, becomes a table, or has records erased.
   * @type {string | undefined}
   */
  let panelKey;
  let panelVisit = new AbortController();
  let isAppendable = false;
  const users = watchUsers(name, signal, () => summary.redraw());
  const problems = watchProblems({ type: "stream", name }, signal, {
    redraw: () => summary.redraw(),
    refresh: () => summary.refresh(),
  });

  /** @param {Stream | null} stream */
  function showStream(stream) {
    const { tab } = chooseTab(name, query, stream);
    const append = async () => stream && (await imported(import("./append.js"))).appendRecord(stream, summary.refresh);
    const close = async () => (await imported(import("./lifecycle.js"))).closeStream(name, summary.refresh);
    const findKey = async () =>
      (await imported(import("./lifecycle.js"))).findLastRecord(name, ({ shard, offset }) =>
        navigate(href("streams", name, { shard, from: offset, open: true })),
      );
    const erase = async () => (await imported(import("./erase.js"))).eraseKey(name, () => signal.aborted || navigate());
    const isView = users.items.some(user => user.type === "view" && user.name === name);
    const isOrdinary = !isView && !name.startsWith("_");
    const isErasable = isOrdinary && can("streams:erase", name);
    isAppendable = isOrdinary && !stream?.closed && !stream?.captured_by && can("streams:append", name);
    const manage = manageButtons(name, { onChange: () => navigate(), onDelete: () => navigate(href("streams")), isView });
    update(
      header,
      pageHeader({
        title: name,
        parent: { title: "Streams", href: href("streams") },
        badges: [
          stream?.table && badge("Table"),
          stream?.closed && badge("Closed"),
          stream?.tier && badge("Tiered"),
          isView && badge("Changes of a view"),
        ],
        actions: stream && [
          can("streams:read", name) && button("Find key", findKey),
          canOpen("sql") &&
            can("streams:read", name) &&
            button("Query", href("sql", "", { stream: name, where: query.get("where"), select: query.get("select") }), {
              icon: "sql",
            }),
          manage.edit,
          isErasable && tab === "storage" && button("Erase key", erase, { kind: "danger" }),
          isAppendable && button("Append record", append, { kind: "primary", icon: "plus" }),
          actionMenu(manage.trim, isAppendable && button("Close stream", close, { kind: "danger" }), manage.remove),
        ],
      }),
    );
    if (stream && tab === "settings") update(panel, settingsTab(stream, request));
    // Appends to a stream that does not exist are rejected too.
    const erasures = tab === "records" ? stream?.erasure_revision : "";
    const key = tab === "rejections" ? tab : stream ? `${stream.incarnation} ${tab} ${erasures}` : undefined;
    if (key === panelKey) return;
    panelKey = key;
    panelVisit.abort();
    panelVisit = childController(signal);
    if (tab === "rejections") replace(panel, rejectionsTab(name, panelVisit.signal));
    else if (!stream) replace(panel);
    else if (tab === "rows") showTable(panel, stream, panelVisit.signal);
    else if (tab === "records")
      replace(panel, recordsTab(stream, query, panelVisit.signal, summary.refresh, () => isAppendable));
    else if (tab === "shards") replace(panel, shardsTab(name, query, panelVisit.signal));
    else if (tab === "storage") replace(panel, storageTab(name, panelVisit.signal));
    else if (tab === "resources") replace(panel, resourcesTab(name, panelVisit.signal));
  }

  const summary = view({
    signal,
    /** @returns {Promise<Stream>} */
    load: loading =>
      call(request, loading).catch(error => {
        if (error instanceof ApiError && !error.isTransient) showStream(null);
        throw error;
      }),
    /** @returns {import("../core/dom.js").Child} */
    render(stream) {
      showStream(stream);
      const { available, tab } = chooseTab(name, query, stream);
      return [
        problems.notices(isFull(stream) ? ["stream_full"] : []),
        isFull(stream) &&
          notice("warn", "The stream has reached its storage quota, and rejects appends. Trim it, or raise the quota."),
        summaryOf(stream),
        neighbours("stream", stream, users),
        tabs("Stream", available, tab),
      ];
    },
  });
  showStream(null);
  return [header, summary.node, panel];
}

/** @param {HTMLElement} panel @param {Stream} stream @param {AbortSignal} signal */
function showTable(panel, stream, signal) {
  replace(panel, loadingState());
  imported(import("./table-tab.js")).then(
    ({ tableTab }) => signal.aborted || replace(panel, tableTab(stream, signal)),
    error => signal.aborted || replace(panel, errorState(error)),
  );
}

/** @param {Stream} stream */
function summaryOf(stream) {
  const quota = stream.limits?.stored_bytes;
  const items = [
    { label: "Stored records", value: atLeast(stream, count(stream.stats.records)) },
    { label: "Size", value: atLeast(stream, bytes(stream.stats.bytes)), detail: quota && `quota ${bytes(quota)}` },
    {
      label: `Rate (${RATE_PERIOD})`,
      value: h(
        "span",
        { class: "rate" },
        `${compact(stream.stats.records_per_second)}/s`,
        sparkline(stream.stats.history),
      ),
    },
    { label: "Last record", value: ago(stream.stats.last_record_at) },
    { label: stream.tier === undefined ? "Retention" : "Retention (both tiers)", value: retentionText(stream) },
  ];
  return stats(items, { inline: true });
}

/** @param {import("../core/api.js").Request} request @param {string} description */
function tabToolbar(request, description) {
  return h("div", { class: "toolbar" }, h("p", { class: "muted" }, description), curlButton(request, { small: true }));
}

/** @param {Stream} stream @param {import("../core/api.js").Request} request */
function settingsTab(stream, request) {
  const { shards, retention, limits, labels, created_at: createdAt, incarnation } = stream;
  const expiry = stream.idle_ttl ? `After ${stream.idle_ttl} without use` : "Never";
  const defaultAge = `${retention.age} (default), and longer while a reader still needs them`;
  const size = (/** @type {string | null | undefined} */ limit) => (limit ? bytes(limit) : "No limit");
  const badges = Object.entries(labels).map(([name, value]) => badge(`${name}: ${value}`));
  return [
    tabToolbar(request, "Retention deletes the oldest records. The other limits reject appends."),
    h(
      "div",
      { class: "card" },
      facts([
        ["Shards", count(shards)],
        ["Keep records for", stream.default_retention ? defaultAge : (retention.age ?? "No limit")],
        ["Keep at most", size(retention.bytes)],
        stream.tier && ["Keep in local storage for", stream.tier.local],
        ["Requests per second", limits?.requests_per_second ? count(limits.requests_per_second) : "No limit"],
        ["Bytes per second", size(limits?.bytes_per_second)],
        ["Storage quota", size(limits?.stored_bytes)],
        ["Expires", stream.expires_at ? fullTime(stream.expires_at) : expiry],
        stream.close_after ? ["Closes", `After ${stream.close_after} without an append`] : null,
        ["Content type", stream.content_type ?? "Any"],
        ["Labels", badges.length ? h("div", { class: "row" }, badges) : "None"],
        ["Created", fullTime(createdAt)],
        ["Incarnation", incarnation],
      ]),
    ),
    stream.columns && columnsSection(stream.columns),
  ];
}

/** @param {NonNullable<Stream["columns"]>} columns */
function columnsSection(columns) {
  return section(
    { title: "Columns", description: "Appends that do not fit these columns are rejected." },
    table({
      label: "Columns",
      rows: Object.entries(columns).map(([name, column]) => ({ name, ...column })),
      key: column => column.name,
      columns: [
        { title: "Name", cell: column => column.name },
        { title: "Type", grow: true, cell: ({ type, values }) => (values ? `${type} (${values.join(", ")})` : type) },
        { title: "Required", cell: column => (column.required || column.key ? "Yes" : "No") },
        { title: "Key", cell: column => (column.key ? "Yes" : "No") },
      ],
    }),
  );
}

/** @param {string} name @param {URLSearchParams} query @param {AbortSignal} signal */
function shardsTab(name, query, signal) {
  const request = { path: path`/v1/streams/${name}/shards`, query: { page_token: query.get("page_token") } };
  const list = view({
    signal,
    load: loading => call(request, loading),
    /**
     * @param {{items: {shard: number, earliest: string, tail: string, bytes: string, owner: string | null}[],
     *   next_page_token: string}} page
     */
    render: page => [
      table({
        label: "Shards",
        rows: page.items,
        key: ({ shard }) => String(shard),
        columns: [
          {
            title: "Shard",
            cell: ({ shard }) =>
              can("streams:read", name)
                ? h("a", { href: href("streams", name, { shard }) }, `Shard ${shard}`)
                : `Shard ${shard}`,
          },
          { title: "Records", numeric: true, cell: shard => count(BigInt(shard.tail) - BigInt(shard.earliest)) },
          { title: "Size", numeric: true, cell: shard => bytes(shard.bytes) },
          { title: "Earliest offset", numeric: true, cell: shard => shard.earliest },
          { title: "Next offset", numeric: true, cell: shard => shard.tail },
          { title: "Owner", cell: shard => shard.owner ?? badge("No owner", "warn") },
        ],
      }),
      pager(page.next_page_token),
    ],
  });
  return [tabToolbar(request, "Each shard (partition) numbers its records separately."), list.node];
}

/** @param {string[]} access */
function accessText(access) {
  return !access.includes("write") ? "Reads" : access.includes("read") ? "Reads and writes" : "Writes";
}

/** @param {string} name @param {AbortSignal} signal */
function resourcesTab(name, signal) {
  const request = pageRequest(path`/v1/streams/${name}/resources`);
  const lagLink = () =>
    canOpen("subscriptions") &&
    h("a", { href: href("subscriptions", "", { stream: name }) }, "Subscriptions of this stream, with their lag");
  const list = listView({
    signal,
    label: "Readers and writers",
    load: async loading => ({ ...(await call(request, loading)), summary: lagLink() }),
    key: (/** @type {{type: string, name: string, access: string[], created_by?: string}} */ row) => referenceKey(row),
    columns: [
      ...REFERENCE_COLUMNS,
      { title: "Access", cell: ({ access }) => accessText(access) },
      {
        title: "Created by",
        secondary: true,
        cell: ({ created_by: creator }) => h("div", { class: "clipped" }, creator ? creatorLink(creator) : "–"),
      },
    ],
    empty: () => emptyState("No readers or writers", "No resource that your token can access uses this stream."),
  });
  return [
    tabToolbar(request, "The queries, views, connectors, inboxes and subscriptions that use this stream."),
    list.node,
  ];
}
