// The state of the cluster, or of one node.
import { healthNotices, natsSection } from "../cluster/health.js";
import { eventsSection } from "../cluster/events.js";
import { nodePage, nodesTable } from "../cluster/nodes.js";
import { call } from "../core/api.js";
import { h } from "../core/dom.js";
import { ago, count } from "../core/format.js";
import { caller } from "../core/session.js";
import { facts, notice, pageHeader, section, stats } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { allItems } from "../ui/resource.js";
import { view } from "../ui/view.js";

/** @typedef {import("../cluster/health.js").Cluster} Cluster */
/** @typedef {import("../cluster/health.js").ClusterNode} ClusterNode */

/** @param {Cluster} cluster */
function lastBackup({ last_backup_at: time }) {
  return { label: "Last backup", value: time ? ago(time) : "None" };
}

/**
 * Names the store's format version, and the nodes that a change of the format waits for.
 * @param {Cluster} cluster
 */
function storeFormat({ format }) {
  if (!format) return null;
  const { version, latest, waiting_for: nodes } = format;
  if (version >= latest) return h("p", { class: "muted small" }, `Store format ${version}`);
  const names = new Intl.ListFormat("en-GB").format(nodes);
  const condition = nodes.length ? ` once ${names} ${nodes.length === 1 ? "is" : "are"} upgraded` : "";
  return notice("info", `Upgrade in progress: store format ${version} changes to ${latest}${condition}.`);
}

/** @param {Cluster} cluster @param {ClusterNode} node */
function standalone(cluster, node) {
  return [
    healthNotices(cluster, [node]),
    stats([
      { label: "Status", value: cluster.unready ? "Not ready" : "Ready" },
      { label: "Shards", value: count(node.shards) },
      { label: "Subscriptions", value: count(node.subscriptions) },
      { label: "Connectors", value: count(node.connectors) },
      { label: "Queries and views", value: count(node.queries ?? 0) },
      lastBackup(cluster),
    ]),
    storeFormat(cluster),
    section(
      { title: "This server" },
      h(
        "div",
        { class: "card" },
        facts([
          ["Node name", node.id],
          ["Storage", "Local disk"],
          node.version ? ["Version", node.version] : null,
          ["Started", ago(node.since)],
        ]),
      ),
    ),
    notice(
      "info",
      "A single server has no failover, so take regular backups. To replicate the data, move it to a cluster of three or more nodes with ",
      h("code", null, "millrace migrate"),
      ".",
    ),
  ];
}

/** @param {Cluster} cluster @param {ClusterNode[]} nodes @param {() => unknown} refresh */
function clustered(cluster, nodes, refresh) {
  const members = nodes.filter(node => node.status !== "left");
  const serving = members.filter(node => node.status === "alive" && node.reaches_store !== false);
  const unowned = cluster.without_owner.shards;
  return [
    healthNotices(cluster, nodes),
    stats([
      { label: "Cluster", value: cluster.id, detail: `as seen by ${cluster.node}` },
      { label: "Nodes in service", value: `${serving.length} of ${members.length}` },
      {
        label: "Shards",
        value: count(cluster.shards),
        detail: unowned ? `${count(unowned)} without an owner` : "all have an owner",
      },
      lastBackup(cluster),
    ]),
    storeFormat(cluster),
    section(
      { title: "Nodes", actions: curlButton({ path: "/v1/cluster/nodes" }) },
      nodesTable(cluster, nodes, refresh),
    ),
    natsSection(cluster),
  ];
}

/** @param {import("../core/router.js").Route} route */
export default function clusterPage(route) {
  if (route.name) return nodePage(route);
  const isCluster = caller.server.mode === "cluster";
  /** @type {() => unknown} */
  const refresh = () => content.refresh();
  const content = view({
    signal: route.signal,
    load: signal =>
      Promise.all([
        call({ path: "/v1/cluster", query: { unreadable: "true" } }, signal),
        allItems("/v1/cluster/nodes", signal),
      ]),
    render: ([cluster, nodes]) =>
      cluster.store === "file" ? standalone(cluster, nodes[0]) : clustered(cluster, nodes, refresh),
  });
  return [
    pageHeader({
      title: "Cluster",
      description: !isCluster && "Millrace is running as a single server.",
      actions: curlButton({ path: "/v1/cluster" }),
    }),
    content.node,
    isCluster && eventsSection(route.signal, refresh),
  ];
}
