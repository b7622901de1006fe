// Explains what is wrong with a cluster, and how many more failures it tolerates.
import { h } from "../core/dom.js";
import { ago, plural } from "../core/format.js";
import { badge, facts, notice, section, withCode } from "../ui/basics.js";

/** @typedef {{shards: number, subscriptions: number, connectors: number, queries?: number}} Work */
/**
 * @typedef {object} Cluster
 * @property {string | null} id
 * @property {"file" | "nats"} store
 * @property {string} node
 * @property {{nodes: string[]} | null} view
 * @property {number} shards
 * @property {Work} without_owner
 * @property {string | null} reason
 * @property {string | null} unready
 * @property {{version: number, latest: number, waiting_for: string[]}} [format]
 * @property {string[]} [warnings]
 * @property {string[]} [remarks]
 * @property {string | null} [last_backup_at]
 * @property {{total: number | null, copies: number, absent: string[], catching_up?: string[]} | null} [log_servers]
 * @property {{items: import("../ui/problems.js").Problem[], total: number}} [unreadable]
 * @property {{enabled: boolean, count: number, shards: number, shards_max: number} | null} [pools]
 */
/**
 * @typedef {Work & {id: string, status: "alive" | "suspect" | "dead" | "leaving" | "left", draining: boolean,
 *   reaches_store?: boolean, address: string | null, zone: string | null, version: string | null, since: string,
 *   queries_loading?: number}} ClusterNode
 */

/**
 * "4 shards, 1 connector", or "" if there is no work.
 * @param {Work} work
 */
export function describeWork({ shards, subscriptions, connectors, queries }) {
  return [
    shards && plural(shards, "shard"),
    subscriptions && plural(subscriptions, "subscription"),
    connectors && plural(connectors, "connector"),
    queries && plural(queries, "query or view", "queries or views"),
  ]
    .filter(Boolean)
    .join(", ");
}

/**
 * A node keeps quorum while it sees more than half of the last stable view, not counting draining nodes.
 * @param {Cluster} cluster
 * @param {ClusterNode[]} nodes
 */
function spareNodes({ view }, nodes) {
  const present = nodes.filter(node => ["alive", "leaving"].includes(node.status) && view?.nodes.includes(node.id));
  const counted = (view?.nodes.length ?? 0) - present.filter(node => node.status === "leaving").length;
  const serving = present.filter(node => node.status === "alive" && node.reaches_store !== false).length;
  return Math.max(0, Math.min(serving, present.length - Math.floor(counted / 2)) - 1);
}

/** @param {ClusterNode} node */
export function nodeNotice({ id, status, since, reaches_store: reachesStore }) {
  if (status === "dead") {
    return notice(
      "bad",
      `Node ${id} went down `,
      ago(since),
      ". Restart it. If it was removed permanently, no data is lost, and it leaves this list after three days.",
    );
  }
  if (status === "suspect")
    return notice("warn", `Node ${id} has stopped responding. It will be marked alive or down within a few seconds.`);
  return (
    status === "alive" &&
    reachesStore === false &&
    notice("bad", `Node ${id} cannot write to NATS. Check the network between them.`)
  );
}

/**
 * Says which nodes are loading the state of queries. The server reports that only while a node drains.
 * @param {ClusterNode[]} nodes
 */
export function loadingNotices(nodes) {
  return nodes.map(({ id, queries_loading: loading }) =>
    loading
      ? notice(
          "info",
          `Node ${id} is loading the state of ${plural(loading, "query or view", "queries or views")}. `,
          "Wait for that before you stop a draining node.",
        )
      : null,
  );
}

/** @param {Cluster} cluster */
function unreadableNotices({ unreadable: { items, total } = { items: [], total: 0 } }) {
  const shown = items.slice(0, 3);
  return [
    ...shown.map(problem => notice("bad", withCode(`${problem.message} ${problem.next_step}`))),
    total > shown.length && notice("bad", `${total} resources have unreadable shards. The overview lists them.`),
  ];
}

/** @param {Cluster} cluster @param {ClusterNode[]} nodes */
export function healthNotices(cluster, nodes) {
  const { node, unready, reason, warnings = [], remarks = [] } = cluster;
  const unowned = describeWork(cluster.without_owner);
  const absent = cluster.log_servers?.absent ?? [];
  const isCluster = cluster.store === "nats";
  const problems = [
    unready && notice("bad", `Node ${node} cannot accept appends: ${unready}. Check its log.`),
    isCluster &&
      !cluster.view &&
      notice(
        "bad",
        `Node ${node} has not found the other nodes. Check its settings `,
        h("code", null, "join"),
        " and ",
        h("code", null, "cluster-key"),
        ".",
      ),
    unowned &&
      notice(
        "bad",
        `No node owns ${unowned}${reason ? `: ${reason}` : ""}. If this lasts longer than 15 seconds, start the missing nodes.`,
      ),
    ...unreadableNotices(cluster),
    ...nodes.map(nodeNotice),
    // The warnings include each unavailable NATS server.
    ...warnings.map(text =>
      notice(
        absent.some(server => text.includes(server)) ? "bad" : "warn",
        `Node ${node} reports: `,
        withCode(text),
        ".",
      ),
    ),
  ].filter(Boolean);
  const spare = spareNodes(cluster, nodes);
  const tolerance =
    spare > 0
      ? `${plural(spare, "more node")} can fail without an outage.`
      : "If one more node fails, the cluster becomes unavailable.";
  return h(
    "div",
    { class: "notices" },
    problems,
    loadingNotices(nodes),
    isCluster &&
      cluster.view &&
      !unready &&
      notice(
        spare === 0 ? "warn" : problems.length ? "info" : "good",
        problems.length === 0 && spare > 0 && "The cluster is healthy. ",
        tolerance,
      ),
    remarks.map(text => notice("info", `Node ${node} reports: `, withCode(text), ".")),
  );
}

/** @param {Cluster} cluster */
export function natsSection({ log_servers: servers, pools }) {
  if (!servers) return null;
  const { total, copies, absent, catching_up: behind = [] } = servers;
  const quorum = Math.floor(copies / 2) + 1;
  const spare = copies - absent.length - quorum;
  return section(
    { title: "NATS servers" },
    h(
      "div",
      { class: "card" },
      facts([
        [
          "Status",
          total === null
            ? badge("Unknown")
            : absent.length
              ? badge(`${total - absent.length} of ${total} available`, "bad")
              : behind.length
                ? badge(`${behind.length} of ${total} catching up`, "warn")
                : badge(total === copies ? `All ${total} available` : `No failure known among ${total}`, "good"),
        ],
        absent.length > 0 && ["Unavailable", `${absent.join(", ")}. Restart ${absent.length === 1 ? "it" : "them"}.`],
        behind.length > 0 && ["Catching up", `${behind.join(", ")}. Wait before you stop another server.`],
        ["Replication", `${plural(copies, "copy", "copies")} of each record. An append requires ${quorum}.`],
        pools && [
          "Pools",
          pools.enabled
            ? `${plural(pools.shards, "shard")} in ${plural(pools.count, "pool")}. The limit is ${plural(pools.shards_max, "shard")}.`
            : withCode("Not enabled, which limits the number of streams. See `millrace cluster enable-pools --help`."),
        ],
        // The number of tolerable failures is known only if every server stores every record.
        total === copies && [
          "Next failure",
          spare > behind.length
            ? `${plural(spare - behind.length, "more server")} can fail without stopping appends.`
            : spare >= 0
              ? "Appends stop if one more server fails."
              : "Too few servers are available, so appends fail.",
        ],
      ]),
    ),
  );
}
