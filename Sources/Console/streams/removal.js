// The dialogs that trim and delete a stream.
import { ApiError, call } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, fullTime, plural } from "../core/format.js";
import { serverNow } from "../core/session.js";
import { toast } from "../ui/basics.js";
import { confirmDialog, formDialog } from "../ui/dialog.js";
import { field } from "../ui/form.js";
import { allItems } from "../ui/resource.js";
import { offsetField, readOffset, readTime, showFieldsFor, timeField } from "./position.js";
import { explainConflict, loadForChange } from "./settings.js";

/** @typedef {import("../ui/form.js").Values} Values */

const INBOXES_SHOWN = 10;

/**
 * Asks what to trim, and then confirms with the numbers from a dry run.
 * @param {string} name
 * @param {() => unknown} onChange
 */
export async function trimStream(name, onChange) {
  const { stream, address } = await loadForChange(name);
  const fields = {
    time: timeField("Time", serverNow() - 86_400_000),
    offset: h(
      "div",
      { class: "columns" },
      field({
        label: "Shard",
        name: "shard",
        options: Array.from({ length: stream.shards }, (_, shard) => String(shard)),
      }),
      offsetField("Offset", ""),
    ),
  };
  showFieldsFor("time", fields);
  /** @param {Values} values */
  const request = values =>
    values.mode === "offset"
      ? { method: "POST", path: `${address}/shards/${values.shard}:trim`, body: { before: readOffset(values) } }
      : {
          method: "POST",
          path: `${address}:trim`,
          body: { before: values.mode === "all" ? "tail" : readTime(values) },
        };
  formDialog({
    title: `Trim ${name}`,
    submitLabel: "Review",
    body: [
      field({
        label: "Delete",
        name: "mode",
        hint: "The next step shows how many records this deletes.",
        options: [
          ["time", "Records before a time"],
          ["offset", "Records before an offset"],
          ["all", "All records"],
        ],
        attributes: { onchange: event => showFieldsFor(event.target.value, fields) },
      }),
      fields.time,
      fields.offset,
    ],
    submit: values => call({ ...request(values), query: { dry_run: true } }),
    done(preview, values) {
      /** @type {Record<string, string>[]} */
      const shards = preview.items ?? [preview];
      const total = (/** @type {string} */ part) => shards.reduce((sum, shard) => sum + BigInt(shard[part]), 0n);
      const which =
        values.mode === "time"
          ? ` from before ${fullTime(values.time)}`
          : values.mode === "offset"
            ? ` before offset ${readOffset(values)} of shard ${values.shard}`
            : "";
      confirmDialog({
        title: `Trim ${name}?`,
        submitLabel: "Delete records",
        request: () => request(values),
        async submit(_values, _element, send) {
          // A trim has no precondition, and the preview describes only the stream that existed at that time.
          if ((await call({ path: address })).incarnation !== stream.incarnation)
            throw new Error(
              "This stream was deleted and created again after you opened this dialog. Nothing was deleted. " +
                "Close the dialog and try again.",
            );
          return send(request(values));
        },
        typeToConfirm: total("remaining") === 0n && total("deleted") > 0n ? name : undefined,
        consequences: [
          [
            h("strong", null, plural(total("deleted"), "record")),
            `${which} will be deleted, and ${count(total("remaining"))} will remain`,
            values.mode === "offset" ? " in that shard." : ".",
          ],
          values.mode === "all" && "Records that arrive before you confirm are deleted too.",
          "If a reader has not processed some of them, you are asked to confirm again.",
          "This cannot be undone.",
        ],
        done() {
          toast(`Trimmed the stream ${name}.`);
          onChange();
        },
      });
    },
  });
}

/**
 * "a, b and 3 more"
 * @param {string[]} names
 * @param {number} total
 */
function listed(names, total) {
  if (names.length === 0) return "your token cannot see the names";
  return names.join(", ") + (total > names.length ? ` and ${count(total - names.length)} more` : "");
}

/**
 * Returns a warning if inboxes write to the stream. The server deletes such a stream without asking again.
 * @param {string} address The path of the stream.
 */
async function inboxWarning(address) {
  try {
    const names = (await allItems(`${address}/resources`)).filter(({ type }) => type === "inbox").map(({ name }) => name);
    return (
      names.length > 0 && [
        h("strong", null, `${plural(names.length, "inbox", "inboxes")} will reject every event`),
        ` until you create the stream again: ${listed(names.slice(0, INBOXES_SHOWN), names.length)}.`,
      ]
    );
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    return `The console could not check whether inboxes write to this stream. ${error.message}`;
  }
}

/**
 * Names the inboxes that write to the stream, and asks a second time if subscriptions, queries, views or connectors
 * use it.
 * @param {string} name
 * @param {() => unknown} onDelete
 */
export async function deleteStream(name, onDelete) {
  const { stream, address, precondition } = await loadForChange(name);
  const request = { method: "DELETE", path: address, headers: precondition };
  const deleted = () => {
    toast(`Deleted the stream ${name}.`);
    onDelete();
  };
  const { records, bytes: size, complete } = stream.stats;
  confirmDialog({
    title: `Delete ${name}?`,
    submitLabel: "Delete stream",
    typeToConfirm: name,
    request: () => request,
    consequences: [
      [
        "The stream and its ",
        h("strong", null, `${complete ? "" : "at least "}${plural(records, "record")}`),
        ` (${bytes(size)}) will be deleted.`,
      ],
      await inboxWarning(address),
      "Appends to it will fail, and live readers will be disconnected.",
      "This cannot be undone. A new stream with the same name starts empty.",
    ],
    submit: () =>
      call(request).then(
        () => null,
        error => (error.code === "stream_in_use" ? error.problem : explainConflict(error)),
      ),
    done: users =>
      !users
        ? deleted()
        : confirmDialog({
            title: `${name} is still in use`,
            submitLabel: "Delete anyway",
            done: deleted,
            request: () => ({ ...request, query: { force: true } }),
            consequences: [
              users.subscription_count > 0 &&
                `${plural(users.subscription_count, "subscription")} will stop working: ` +
                  `${listed(users.subscriptions ?? [], users.subscription_count)}.`,
              users.subscription_count > 0 &&
                "A subscription that reads this stream cannot be resumed, even if you create the stream again.",
              users.query_count > 0 &&
                `${plural(users.query_count, "query or view", "queries or views")} will fail: ` +
                  `${listed(users.queries ?? [], users.query_count)}.`,
              users.connector_count > 0 &&
                `${plural(users.connector_count, "connector")} will lose this stream: ` +
                  `${listed(users.connectors ?? [], users.connector_count)}.`,
              "Nothing has been deleted yet.",
            ],
          }),
  });
}
