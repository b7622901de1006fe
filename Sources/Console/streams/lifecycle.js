// The dialogs that close a stream, show the last record of a key, and follow several streams.
import { call, path } from "../core/api.js";
import { h, replace } from "../core/dom.js";
import { stringify } from "../core/json.js";
import { follow } from "../core/live.js";
import { notice, toast } from "../ui/basics.js";
import { confirmDialog, formDialog } from "../ui/dialog.js";
import { field } from "../ui/form.js";
import { table } from "../ui/table.js";

const EVENTS_SHOWN = 100;
const REDRAW_INTERVAL_MS = 200;
const SUMMARY_LENGTH = 200;

/** @param {string} name @param {() => unknown} onChange */
export function closeStream(name, onChange) {
  confirmDialog({
    title: `Close ${name}?`,
    submitLabel: "Close stream",
    consequences: [
      "All later appends will be rejected.",
      "Readers and consumers finish after the last record. No records are deleted.",
      "This cannot be undone.",
    ],
    request: () => ({ method: "POST", path: path`/v1/streams/${name}:close` }),
    done() {
      toast(`Closed the stream ${name}.`);
      onChange();
    },
  });
}

/** @param {string} name @param {(record: {shard: number, offset: string}) => unknown} onFound */
export function findLastRecord(name, onFound) {
  /** @param {import("../ui/form.js").Values} values */
  const request = values => ({ path: path`/v1/streams/${name}/keys/${values.key}` });
  formDialog({
    title: "Find the last record of a key",
    submitLabel: "Find",
    body: field({ label: "Key", name: "key", required: true }),
    request,
    submit: values => call(request(values)),
    done: onFound,
  });
}

/** @param {(prefix: string) => unknown} onChosen */
export function choosePrefix(onChosen) {
  formDialog({
    title: "Follow several streams",
    submitLabel: "Follow",
    body: field({ label: "Prefix", name: "prefix", required: true, hint: "Streams created later are included." }),
    submit: values => Promise.resolve(values.prefix.trim()),
    done: onChosen,
  });
}

/**
 * A table of the latest events of all streams with a prefix, newest first.
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
export function prefixFeed(prefix, signal) {
  const node = h("div", { class: "stack" }, h("p", { class: "muted" }, "Waiting for new records."));
  /** @type {{number: number, kind: string, stream: string, text: string}[]} */
  const rows = [];
  let [received, redrawTimer] = [0, 0];
  const redraw = () => {
    redrawTimer = 0;
    replace(
      node,
      table({
        label: "Events",
        rows,
        key: row => String(row.number),
        columns: [
          { title: "Stream", cell: row => row.stream },
          { title: "Event", cell: row => row.kind },
          { title: "Value", grow: true, cell: row => h("code", null, row.text) },
        ],
      }),
    );
  };
  follow({ path: "/v1/records", query: { prefix, from: "tail" } }, signal, {
    onEvent(kind, data) {
      if (kind === "open" || kind === "problem") return;
      const value = "value" in data ? stringify(data.value) : (data.value_text ?? data.content_type ?? "");
      const text = value.length > SUMMARY_LENGTH ? `${value.slice(0, SUMMARY_LENGTH)}…` : value;
      rows.unshift({ number: received++, kind, stream: data.stream ?? "–", text });
      rows.length = Math.min(rows.length, EVENTS_SHOWN);
      redrawTimer ||= setTimeout(redraw, REDRAW_INTERVAL_MS);
    },
  }).catch(error => {
    clearTimeout(redrawTimer);
    if (!signal.aborted) replace(node, notice("bad", error.message));
  });
  return node;
}
