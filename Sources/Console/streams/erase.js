// The dialogs that erase a key: a dry run, a confirmation, and the list of the copies that may remain.
import { path } from "../core/api.js";
import { h } from "../core/dom.js";
import { plural } from "../core/format.js";
import { notice } from "../ui/basics.js";
import { confirmDialog, dialog, formDialog } from "../ui/dialog.js";
import { field } from "../ui/form.js";

/** @type {Record<string, string | undefined>} */
const COPY_TITLES = {
  stream: "Stream",
  table: "Table",
  fork_source: "Fork source",
  fork: "Fork",
  query: "Query",
  query_output: "Query output",
  view: "View",
  dead_letters: "Dead-letter stream",
  source_connector: "Source connector",
  connector: "Connector",
  webhook: "Webhook",
  consumer: "Subscription",
  other: "Other resources",
  http_caches: "HTTP caches",
  backups: "Backups",
};

/** @param {{type: string, name?: string, next_step?: string, action?: string}[]} places The copies or a plan. */
function placeList(places) {
  return h(
    "ul",
    { class: "consequences" },
    places.map(({ type, name, next_step: step, action }) =>
      h("li", null, h("strong", null, COPY_TITLES[type] ?? type, name && ` ${name}`, ": "), step ?? action),
    ),
  );
}

/** @param {string} name @param {() => unknown} onErase Runs when the user closes the result. */
export function eraseKey(name, onErase) {
  /** @param {import("../ui/form.js").Values} values */
  const request = ({ key, cascade }) => ({
    method: "POST",
    path: path`/v1/streams/${name}:erase`,
    body: cascade ? { key } : { key, cascade: false },
  });
  formDialog({
    title: `Erase a key from ${name}`,
    submitLabel: "Review",
    body: [
      field({
        label: "Key",
        name: "key",
        required: true,
        hint: "The next step is a dry run, which counts the records with exactly this key.",
      }),
      field({
        type: "checkbox",
        label: "Cascade",
        name: "cascade",
        value: true,
        hint: "Also erase the key from the tables, views, queries, streams and destinations that it has reached.",
      }),
    ],
    request: values => ({ ...request(values), query: { dry_run: true } }),
    done: ({ records, records_complete: isComplete, plan, copies }, values) =>
      confirmDialog({
        title: `Permanently erase this key from ${name}${plan ? " and its pipeline" : ""}?`,
        submitLabel: "Erase records",
        typeToConfirm: name,
        request: () => request(values),
        consequences: [
          [
            h("strong", null, `${isComplete ? "" : "At least "}${plural(records, "record")}`),
            " with the key ",
            h("code", null, values.key),
            " will be erased, as will any that arrive before you confirm.",
          ],
          "Subscriptions skip the erased records that they have not received.",
          "This cannot be undone.",
        ],
        body: [
          isComplete && records === "0" && notice("warn", "No record has this key. Check its case and any spaces."),
          plan && [h("h3", null, `The cascade changes ${plural(plan.length, "resource")}`), placeList(plan)],
          h("details", null, h("summary", null, `Copies may remain in ${copies.length} places`), placeList(copies)),
        ],
        done: result =>
          dialog(
            { title: `Erased the key from ${name}` },
            h("p", null, "The records are unreadable now. The list of erasures shows when their bytes are removed."),
            h("h3", null, "Copies may remain here"),
            placeList(result.copies),
          ).addEventListener("close", onErase),
      }),
  });
}
