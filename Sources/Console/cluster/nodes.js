// The table of nodes, the page of one node with its shards, and draining.
import { call, path } from "../core/api.js";
import { h, update } from "../core/dom.js";
import { ago, count } from "../core/format.js";
import { href } from "../core/router.js";
import { caller } from "../core/session.js";
import { streamLink } from "../subscriptions/model.js";
import { badge, button, emptyState, pageHeader, section, stats, toast } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { confirmDialog } from "../ui/dialog.js";
import { allItems, listView, pageRequest, retained } from "../ui/resource.js";
import { table } from "../ui/table.js";
import { view } from "../ui/view.js";
import { describeWork, loadingNotices, nodeNotice } from "./health.js";

/** @typedef {import("./health.js").ClusterNode} ClusterNode */

/** @param {ClusterNode} node @param {ClusterNode[]} nodes */
function statusBadge(node, nodes) {
  if (node.status === "dead") return badge("Down", "bad");
  if (node.status === "left") return badge("Left");
  if (node.status === "suspect") return badge("Not responding", "warn");
  if (node.status === "leaving" || node.draining) {
    const isBusy = describeWork(node) || nodes.some(other => other.queries_loading);
    return badge(isBusy ? "Draining" : "Drained", "info");
  }
  return node.reaches_store === false ? badge("Cannot reach NATS", "bad") : badge("Alive", "good");
}

/** @param {ClusterNode} node @param {() => unknown} refresh @param {boolean} small */
function drainButton(node, refresh, small) {
  if (caller.server.mode !== "cluster" || !["alive", "leaving"].includes(node.status)) return null;
  const request = (/** @type {string} */ verb) => ({ method: "POST", path: path`/v1/cluster/nodes/${node.id}` + verb });
  const resume = async () => {
    await call(request(":resume"));
    toast(`Node ${node.id} is back in service.`);
    await refresh();
  };
  const drain = () =>
    confirmDialog({
      title: `Drain node ${node.id}?`,
      submitLabel: "Drain",
      request: () => request(":drain"),
      done: refresh,
      consequences: [
        describeWork(node)
          ? `The other nodes take over its ${describeWork(node)}.`
          : "The node owns nothing now, and is assigned nothing new.",
        "It still accepts requests and forwards them.",
        "It stays drained until you resume it or it restarts.",
      ],
    });
  return button(node.draining ? "Resume" : "Drain", node.draining ? resume : drain, {
    small,
    label: `${node.draining ? "Resume" : "Drain"} ${node.id}`,
  });
}

/** @param {import("./health.js").Cluster} cluster @param {ClusterNode[]} nodes @param {() => unknown} refresh */
export function nodesTable(cluster, nodes, refresh) {
  return table({
    label: "Nodes",
    rows: nodes,
    key: node => node.id,
    columns: [
      { title: "Node", grow: true, cell: ({ id }) => h("a", { href: href("cluster", id), title: id }, id) },
      { title: "Status", cell: node => statusBadge(node, nodes) },
      { title: "Since", secondary: true, cell: node => ago(node.since) },
      {
        title: "Address",
        secondary: true,
        cell: ({ address }) => h("div", { class: "clipped", title: address }, address?.replace(/^https?:\/\//, "")),
      },
      nodes.some(node => node.zone) && {
        title: "Zone",
        secondary: true,
        cell: ({ zone }) => h("div", { class: "clipped" }, zone),
      },
      { title: "Version", secondary: true, cell: node => node.version },
      {
        title: "Shards",
        numeric: true,
        cell: node => [
          h("progress", { class: "share", max: cluster.shards || 1, value: node.shards, "aria-hidden": true }),
          count(node.shards),
        ],
      },
      { title: "Subscriptions", numeric: true, secondary: true, cell: node => count(node.subscriptions) },
      { title: "Connectors", numeric: true, secondary: true, cell: node => count(node.connectors) },
      {
        title: "Queries",
        numeric: true,
        secondary: true,
        cell: ({ queries = 0, queries_loading: loading }) =>
          count(queries) + (loading ? ` (${count(loading)} loading)` : ""),
      },
      {
        title: "Actions",
        hideTitle: true,
        cell: node => h("div", { class: "actions" }, drainButton(node, refresh, true)),
      },
    ],
  });
}

/** @param {string} id @param {AbortSignal} signal */
function shardsSection(id, signal) {
  const request = pageRequest(path`/v1/cluster/nodes/${id}/shards`);
  return section(
    {
      title: "Owned shards",
      description: "Only streams that your token can access are listed.",
      actions: curlButton(request),
    },
    listView({
      signal,
      label: "Owned shards",
      load: attempt => call(request, attempt),
      key: (/** @type {{stream: string, shards: number[]}} */ row) => row.stream,
      columns: [
        { title: "Stream", wrap: true, cell: row => streamLink(row.stream) },
        { title: "Shards", wrap: true, cell: row => row.shards.join(", ") },
      ],
      empty: () => emptyState("No shards to show", "The node owns no shard of a stream that your token can access."),
    }).node,
  );
}

/** @param {import("../core/router.js").Route} route */
export function nodePage({ name, signal }) {
  const title = { title: name, parent: { title: "Cluster", href: href("cluster") } };
  const top = h("div", null, pageHeader(title));
  const retain = retained(signal);
  /** @type {() => unknown} */
  const refresh = () => content.refresh();
  const content = view({
    signal,
    load: attempt => allItems("/v1/cluster/nodes", attempt),
    render(/** @type {ClusterNode[]} */ nodes) {
      const node = nodes.find(({ id }) => id === name);
      update(
        top,
        pageHeader({
          ...title,
          badges: node && statusBadge(node, nodes),
          actions: node && drainButton(node, refresh, false),
          description: [node?.address, node?.zone && `zone ${node.zone}`, node?.version && `version ${node.version}`]
            .filter(Boolean)
            .join(" · "),
        }),
      );
      if (!node)
        return emptyState(
          "Node not found",
          "The cluster has no node with this name. Nodes leave the list three days after they stop.",
        );
      return [
        nodeNotice(node),
        loadingNotices(node.draining ? nodes : [node]),
        stats([
          { label: "Shards", value: count(node.shards) },
          { label: "Subscriptions", value: count(node.subscriptions) },
          { label: "Connectors", value: count(node.connectors) },
          { label: "Queries and views", value: count(node.queries ?? 0) },
          { label: "Status changed", value: ago(node.since) },
        ]),
        retain(lifetime => shardsSection(name, lifetime)),
      ];
    },
  });
  return [top, content.node];
}
