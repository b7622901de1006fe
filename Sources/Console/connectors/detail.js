// One connector: its state, controls and tabs.
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { ago, bytes, count, plural } from "../core/format.js";
import { href, navigate } from "../core/router.js";
import { caller } from "../core/session.js";
import { neighbours } from "../pipeline/neighbours.js";
import { streamLink } from "../subscriptions/model.js";
import { actionMenu } from "../ui/action-menu.js";
import { button, emptyState, facts, notice, section, stats, tabs, toast } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { confirmDialog } from "../ui/dialog.js";
import { field } from "../ui/form.js";
import { jsonView } from "../ui/json-view.js";
import { watchProblems } from "../ui/problems.js";
import { creatorFact } from "../ui/related.js";
import { resourcePage, retained } from "../ui/resource.js";
import { filterFacts } from "../ui/sql.js";
import { table } from "../ui/table.js";
import { trendCharts } from "../ui/trend.js";
import { view } from "../ui/view.js";
import { settingsPanel } from "./editor.js";
import { logPanel } from "./log.js";
import { missingScopes, pathOf, pathsText, qualifiedName, stateBadge } from "./model.js";

/** @typedef {import("./model.js").Connector} Connector */

/** @param {Connector} connector @param {() => unknown} refresh */
function reset(connector, refresh) {
  confirmDialog({
    title: "Reset the connector?",
    submitLabel: "Reset",
    typeToConfirm: connector.name,
    consequences: [
      "Its checkpoints are discarded, and it starts again from the beginning.",
      connector.kind === "source"
        ? "Imported records stay in their streams and are appended again, which creates duplicates."
        : "The whole stream is sent again.",
    ],
    body:
      connector.kind === "destination" &&
      field({ name: "replace", type: "checkbox", label: "Replace all rows of the target table" }),
    request: ({ replace }) => ({ method: "POST", path: pathOf(connector, replace ? ":reset?replace=true" : ":reset") }),
    done() {
      toast("Reset the connector.");
      return refresh();
    },
  });
}

/** @param {Connector} connector @param {string} etag */
function remove(connector, etag) {
  confirmDialog({
    title: "Delete the connector?",
    submitLabel: "Delete",
    typeToConfirm: connector.name,
    consequences: [
      "It stops, and its configuration, checkpoints and log are deleted permanently.",
      "Records that it has already transferred are not affected.",
      connector.config?.replication?.method === "cdc" && "Its replication slot is dropped.",
    ],
    request: () => ({ method: "DELETE", path: pathOf(connector), headers: { "If-Match": etag } }),
    done() {
      navigate(href("connectors"));
      toast(`Deleted the connector ${connector.name}.`);
    },
  });
}

/** @param {Connector} connector @param {string} etag @param {() => Promise<unknown>} refresh */
function actions(connector, etag, refresh) {
  /** @param {string} verb @param {string} message */
  const command = (verb, message) => async () => {
    await call({ method: "POST", path: pathOf(connector, verb) });
    toast(message);
    await refresh();
  };
  const isPaused = connector.desired_state === "paused";
  return [
    curlButton({ path: pathOf(connector) }),
    missingScopes(connector).length === 0 && [
      isPaused
        ? button("Resume", command(":resume", "Resumed the connector."), { icon: "play", kind: "primary" })
        : button("Pause", command(":pause", "Paused the connector. Its progress is kept."), { icon: "pause" }),
      button("Restart", command(":restart", "Started a new run from the last checkpoint."), { disabled: isPaused }),
      actionMenu(
        button("Reset", () => reset(connector, refresh), { kind: "danger" }),
        button("Delete", () => remove(connector, etag), { kind: "danger" }),
      ),
    ],
  ];
}

/**
 * Offers to accept a difference instead of repairing it.
 * @param {import("../ui/problems.js").Problem} problem
 */
function dismissal({ kind, resource, action }) {
  if (kind.startsWith("connector_") || kind === "token_revoked" || action?.name === "dismiss") return undefined;
  return { name: "dismiss", destructive: true, requests: [{ method: "POST", path: pathOf(resource, ":dismiss") }] };
}

/** @param {Connector} connector */
function warnings(connector) {
  const { name, state, last_error: error, ignored_records: ignored = "0" } = connector;
  const missing = missingScopes(connector);
  return [
    connector.revoked_token &&
      notice(
        "bad",
        "This destination is paused because the token ",
        h("code", null, connector.revoked_token),
        ", which configured it, was revoked. Check where it sends records before you resume it.",
      ),
    error &&
      ["failed", "backoff", "checking"].includes(state) &&
      notice(
        state === "failed" ? "bad" : "warn",
        h(
          "p",
          null,
          h("strong", null, "The last run failed ", ago(error.at), ". "),
          state === "failed"
            ? "Fix the cause, and then restart the connector. "
            : state === "checking"
              ? "A new attempt is in progress. "
              : ["Next attempt: ", ago(connector.next_run_at), ". "],
          h("a", { href: href("connectors", name, { tab: "log" }) }, "See the log"),
        ),
        h("pre", { class: "excerpt", tabindex: 0, role: "group", "aria-label": "Error message" }, error.message),
      ),
    ignored !== "0" &&
      connector.kind === "source" &&
      notice(
        "warn",
        `The server did not append ${plural(ignored, "record")} from the source, because they were malformed or their stream is not selected.`,
      ),
    missing.length > 0 &&
      notice("info", "Changing this connector also requires ", h("code", null, missing.join(", ")), "."),
  ];
}

/** @param {Connector} connector */
function summary(connector) {
  const { streams, stream, last_error: error, repaired_records: repaired = "0" } = connector;
  return h(
    "div",
    { class: "panels" },
    h(
      "div",
      { class: "stack" },
      section(
        { title: "Details" },
        h(
          "div",
          { class: "card" },
          facts([
            stream ? ["Stream", streamLink(stream)] : null,
            stream
              ? ["Target", qualifiedName({ name: connector.target ?? stream, namespace: connector.namespace })]
              : null,
            ...filterFacts(connector),
            stream ? ["Mode", connector.mode] : null,
            connector.primary_key?.length ? ["Primary key", pathsText(connector.primary_key)] : null,
            connector.keep_unmatched ? ["Unmatched rows", "Kept"] : null,
            connector.dead_letter ? ["Dead-letter stream", streamLink(connector.dead_letter.stream)] : null,
            ["Schedule", connector.schedule],
            ["Guarantee", connector.guarantee === "exactly_once" ? "Exactly once" : "At least once"],
            caller.server.mode === "cluster" && ["Node", connector.node],
            connector.bad_lines !== "0" && ["Invalid output lines", `${count(connector.bad_lines)} since server start`],
            repaired !== "0" && ["Repaired records", `${count(repaired)} since server start`],
            error && ["Last error", ago(error.at)],
            ["Created", ago(connector.created_at)],
            creatorFact(connector),
          ]),
        ),
      ),
      streams &&
        section(
          { title: "Streams" },
          table({
            label: "Imported streams",
            rows: streams,
            key: qualifiedName,
            columns: [
              { title: "In the source", wrap: true, cell: qualifiedName },
              { title: "In Millrace", wrap: true, cell: one => streamLink(one.stream) },
              {
                title: "Sync",
                secondary: true,
                cell: one => [
                  one.sync_mode === "full_refresh" ? "Full refresh" : one.sync_mode ? "Incremental" : "Default",
                  one.mirror && ", mirrored",
                ],
              },
            ],
          }),
        ),
    ),
    section(
      { title: "Configuration" },
      connector.config
        ? jsonView(connector.config, "Configuration")
        : notice(
            "warn",
            "The configuration is hidden, because the connector's program did not report which fields are secret.",
          ),
    ),
  );
}

/** @param {Connector} connector @param {AbortSignal} signal */
function checkpointPanel(connector, signal) {
  const request = { path: pathOf(connector, "/state") };
  return section(
    { title: "Saved state", description: "The next run resumes from this checkpoint.", actions: curlButton(request) },
    view({
      signal,
      load: attempt => call(request, attempt),
      render: ({ checkpoint }) =>
        checkpoint
          ? jsonView(checkpoint, "Checkpoint")
          : emptyState("No checkpoint yet", "The next run starts from the beginning."),
    }).node,
  );
}

/** @param {import("../core/router.js").Route} route */
export function connectorPage(route) {
  const retain = retained(route.signal);
  const panels = [
    { id: "summary", title: "Summary", panel: null },
    { id: "log", title: "Log", panel: logPanel },
    { id: "state", title: "State", panel: checkpointPanel },
    { id: "settings", title: "Settings", panel: settingsPanel },
  ];
  /** @type {() => Promise<unknown>} */
  const refresh = () => page.refresh();
  const page = resourcePage({
    route,
    parent: { title: "Connectors", href: href("connectors") },
    request: { path: pathOf(route) },
    header: (/** @type {Connector} */ connector, etag) => ({
      badges: stateBadge(connector),
      description: connector.type,
      actions: actions(connector, etag, refresh),
    }),
    render(connector) {
      const offered = panels.filter(({ id }) => id !== "settings" || missingScopes(connector).length === 0);
      const { id, panel } = offered.find(one => one.id === route.query.get("tab")) ?? offered[0];
      const lag = connector.kind === "destination" && connector.lag;
      const trends = trendCharts(connector, lag, { Transferred: connector.records });
      return [
        neighbours("connector", connector),
        warnings(connector),
        problems.notices(["connector_failed", "connector_retrying", "token_revoked"]),
        stats([
          { label: "Records", value: count(connector.records), detail: `${bytes(connector.bytes)} since server start` },
          connector.kind === "destination" && {
            label: "Lag",
            value: connector.lag === null ? "–" : count(connector.lag),
            detail: "unconfirmed records",
          },
          (Boolean(connector.where) || Number(connector.filtered_records) > 0) && {
            label: "Filtered out",
            value: count(connector.filtered_records ?? 0),
            detail: "since server start",
          },
          { label: "Checkpoint", value: ago(connector.checkpoint?.at) },
          { label: "Next run", value: ago(connector.next_run_at) },
          { label: "Retried runs", value: count(connector.restarts), detail: "since server start" },
        ]),
        tabs("Connector", offered, id),
        panel ? retain(signal => panel(connector, signal)) : [summary(connector), trends],
      ];
    },
  });
  const problems = watchProblems({ type: "connector", name: route.name }, route.signal, page, dismissal);
  return page.nodes;
}
