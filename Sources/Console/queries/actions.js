// The buttons that edit, pause, resume, reset and delete a query or view, with their confirmations.
import { call } from "../core/api.js";
import { href, navigate } from "../core/router.js";
import { can } from "../core/session.js";
import { actionMenu } from "../ui/action-menu.js";
import { button, toast } from "../ui/basics.js";
import { confirmDialog } from "../ui/dialog.js";
import { editDialog, rebuildRequest, replaceDialog } from "./form.js";
import { VIEW, pathOf } from "./model.js";

/**
 * @param {import("./model.js").Kind} kind
 * @param {import("./model.js").Query} query
 * @param {string} etag
 * @param {() => Promise<unknown>} refresh
 */
export function actions(kind, query, etag, refresh) {
  const { name, state, desired_state: desired, into, replacement } = query;
  /** @param {string} verb */
  const post = verb => ({ method: "POST", path: pathOf(kind, name, `:${verb}`) });
  const pause = () =>
    confirmDialog({
      title: `Pause the ${kind.noun}?`,
      submitLabel: "Pause",
      danger: false,
      consequences: [
        kind === VIEW ? "The rows stay readable, but stop changing." : `The stream ${into} receives no more results.`,
        "If you have set a retention on an input, resume before it deletes unprocessed records.",
      ],
      request: () => post("pause"),
      done: refresh,
    });
  const reset = () =>
    confirmDialog({
      title: `Reset the ${kind.noun}?`,
      submitLabel: "Reset",
      typeToConfirm: name,
      consequences: [
        "Its state is discarded, and it starts again with the records that its inputs still have.",
        kind === VIEW
          ? "Records that retention has deleted no longer count in the rows."
          : `The stream ${into} receives those results a second time.`,
        replacement && "The pending statement replaces the current one at once.",
      ],
      request: () => post("reset"),
      done: refresh,
    });
  const remove = () =>
    confirmDialog({
      title: `Delete the ${kind.noun}?`,
      submitLabel: "Delete",
      typeToConfirm: name,
      consequences:
        kind === VIEW
          ? ["Its rows and its stream of changes are deleted permanently.", "Its inputs are not affected."]
          : ["Its state and position are deleted permanently.", `The stream ${into} keeps its records.`],
      request: () => ({ method: "DELETE", path: pathOf(kind, name), headers: { "If-Match": etag } }),
      done() {
        navigate(href(kind.page));
        toast(`Deleted the ${kind.noun} ${name}.`);
      },
    });
  const cancelReplacement = () =>
    confirmDialog({
      title: "Discard the replacement?",
      submitLabel: "Discard",
      consequences: ["The view keeps its current statement and rows."],
      request: () => rebuildRequest(name, etag, {}),
      done: refresh,
    });
  const outputs = [kind === VIEW ? name : into, query.dead_letter?.stream].filter(Boolean);
  const mayRun =
    query.inputs.every(input => can("streams:read", input)) && outputs.every(output => can("streams:append", output));
  return [
    desired === "paused" || state === "failed"
      ? mayRun && button("Resume", () => call(post("resume")).then(refresh), { icon: "play", kind: "primary" })
      : button("Pause", pause, { icon: "pause" }),
    mayRun && button("Edit", () => editDialog(kind, query, etag, refresh)),
    mayRun &&
      kind === VIEW &&
      (replacement
        ? button("Discard replacement", cancelReplacement)
        : button("Replace statement", () => replaceDialog(query, etag, refresh))),
    actionMenu(mayRun && button("Reset", reset, { kind: "danger" }), button("Delete", remove, { kind: "danger" })),
  ];
}
