// The recent membership and ownership events of a cluster, which are followed live.
import { h, replace, update } from "../core/dom.js";
import { TIME_ZONE, fullTime, localTime } from "../core/format.js";
import { stringify } from "../core/json.js";
import { follow } from "../core/live.js";
import { navigate } from "../core/router.js";
import { badge, emptyState, section } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { table } from "../ui/table.js";
import { errorState, loadingState } from "../ui/view.js";
import { describeWork } from "./health.js";

const EVENTS_MAX = 50;
const REDRAW_MS = 500;

/** @type {Record<string, [string, import("../ui/basics.js").Tone, (data: any) => string]>} */
const EVENTS = {
  joined: ["Joined", "good", ({ node }) => `${node} joined the cluster.`],
  suspected: ["Suspected", "warn", ({ node, by }) => `${node} stopped responding${by ? ` to ${by}` : ""}.`],
  refuted: ["Recovered", "good", ({ node }) => `${node} is responding again.`],
  died: ["Down", "bad", ({ node }) => `${node} is down.`],
  left: ["Left", "neutral", ({ node }) => `${node} shut down gracefully.`],
  draining: ["Draining", "info", ({ node }) => `${node} is handing over its work.`],
  resumed: ["Resumed", "good", ({ node }) => `${node} is back in service.`],
  view: ["Membership", "neutral", ({ nodes }) => `The members are now ${nodes.join(", ")}.`],
  ownership: [
    "Ownership",
    "neutral",
    data =>
      data.node
        ? `${data.node} owns ${describeWork(data) || "nothing"}.`
        : describeWork(data)
          ? `No node owns ${describeWork(data)}.`
          : "Everything has an owner.",
  ],
  moved: ["Rebalanced", "info", ({ node, stream, shard }) => `Shard ${shard} of ${stream} is moving to ${node}.`],
  superseded: ["Replaced", "bad", ({ node, by }) => `A newer process at ${by} is using the name ${node}.`],
  gap: ["Gap", "warn", () => "Earlier events are no longer available."],
};

/** @param {AbortSignal} signal @param {() => unknown} onChange Called shortly after new events. */
export function eventsSection(signal, onChange) {
  // An event ID that the node does not know makes it send its whole history first.
  const request = { path: "/v1/cluster/events", headers: { Accept: "text/event-stream", "Last-Event-ID": "0-0" } };
  /** @type {{key: string, at?: string, title: string, tone: import("../ui/basics.js").Tone, text: string}[]} */
  let rows = [];
  let timer = 0;
  const body = h("div", null, loadingState());
  const state = h("span", { role: "status" });

  function redraw() {
    timer = 0;
    if (signal.aborted) return;
    onChange();
    update(
      body,
      rows.length === 0
        ? emptyState("No events yet", "Changes of membership and ownership appear here as they happen.")
        : table({
            label: "Cluster events",
            rows,
            key: row => row.key,
            columns: [
              {
                title: `Time (${TIME_ZONE})`,
                cell: ({ at }) => at && h("time", { datetime: at, title: fullTime(at) }, localTime(at).slice(0, 19)),
              },
              { title: "Event", secondary: true, cell: row => badge(row.title, row.tone) },
              { title: "Description", grow: true, wrap: true, cell: row => row.text },
            ],
          }),
    );
  }

  follow(request, signal, {
    onState: current => replace(state, current === "live" ? badge("Live", "good") : badge("Reconnecting", "warn")),
    onEvent(kind, data, id) {
      if (!["open", "problem", "end"].includes(kind)) {
        const [title, tone, describe] = EVENTS[kind] ?? [kind, "neutral", stringify];
        rows = [
          { key: id, at: data.at, title, tone, text: describe(data) },
          ...rows.filter(row => row.key !== id),
        ].slice(0, EVENTS_MAX);
      }
      timer ||= setTimeout(redraw, REDRAW_MS);
    },
  }).catch(error => {
    clearTimeout(timer);
    replace(state);
    replace(
      body,
      errorState(error, () => navigate()),
    );
  });
  return section(
    {
      title: "Events",
      description: `The last ${EVENTS_MAX} events that this node has seen, newest first.`,
      actions: [state, curlButton(request)],
    },
    body,
  );
}
