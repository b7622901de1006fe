// The dialog that moves a subscription, with a preview of the records that it skips or redelivers.
import { call } from "../core/api.js";
import { h, replace } from "../core/dom.js";
import { count, plural } from "../core/format.js";
import { serverNow } from "../core/session.js";
import { notice, stats, toast } from "../ui/basics.js";
import { formDialog } from "../ui/dialog.js";
import { FieldError, field, valuesOf } from "../ui/form.js";
import { conditional, showSections, timeField, timeFrom } from "../ui/inputs.js";
import { pathOf, sum } from "./model.js";

/** @typedef {import("./model.js").Subscription} Subscription */

/** @param {import("../ui/form.js").Values} values */
function positionFrom(values) {
  if (values.to === "time") return `@${timeFrom(values, "time")}`;
  if (values.to !== "offset") return values.to;
  if (!/^\d+$/.test(values.offset.trim())) throw new FieldError("offset", "Enter an offset, such as 120.");
  return { [values.shard]: values.offset.trim() };
}

/**
 * @param {{skipped: string, redelivered: string, backlog: string, exact: boolean}[]} shards The result of a dry run.
 * @param {boolean} isOneShard
 */
function effect(shards, isOneShard) {
  const [skipped, redelivered, backlog] = /** @type {const} */ (["skipped", "redelivered", "backlog"]).map(key =>
    sum(shards.map(shard => shard[key])),
  );
  const bound = shards.every(({ exact }) => exact) ? "" : "up to ";
  return [
    stats([
      { label: "Redelivered", value: bound + count(redelivered) },
      { label: "Skipped", value: bound + count(skipped) },
      { label: isOneShard && shards.length === 1 ? "New lag of shard" : "New lag", value: count(backlog) },
    ]),
    skipped > 0 &&
      notice(
        "warn",
        `Seeking skips ${bound}${plural(skipped, "unsettled record")}. Skipped records stay in the stream, but are not delivered.`,
      ),
  ];
}

/** @param {Subscription} subscription @param {() => unknown} refresh */
export function seekSubscription(subscription, refresh) {
  const preview = h("div", { class: "stack preview", role: "status" });
  /** @param {import("../ui/form.js").Values} values */
  const request = values => ({
    method: "POST",
    path: pathOf(subscription, ":seek"),
    body: { to: positionFrom(values) },
  });
  let pending = new AbortController();
  let timer = 0;

  async function showPreview() {
    const { signal } = (pending = new AbortController());
    try {
      const values = valuesOf(/** @type {HTMLFormElement} */ (preview.closest("form")));
      const { items } = await call({ ...request(values), query: { dry_run: true } }, signal);
      if (!signal.aborted) replace(preview, effect(items, values.to === "offset"));
    } catch (error) {
      if (!signal.aborted)
        replace(preview, notice(error instanceof FieldError ? "info" : "bad", /** @type {Error} */ (error).message));
    }
  }

  function schedulePreview() {
    pending.abort();
    replace(preview, h("p", { class: "muted" }, "Calculating the effect…"));
    clearTimeout(timer);
    timer = setTimeout(showPreview, 200);
  }

  formDialog({
    title: "Seek to another position",
    submitLabel: "Seek",
    danger: true,
    request,
    body: showSections(
      h(
        "div",
        { class: "stack", oninput: schedulePreview },
        field({
          name: "to",
          label: "Continue from",
          options: [
            ["earliest", "The oldest record"],
            ["tail", "New records only"],
            ["time", "A time"],
            ["offset", "An offset in one shard"],
          ],
        }),
        conditional(
          "to=time",
          timeField({ name: "time", label: "Time", value: serverNow() - 3_600_000, required: true }),
        ),
        conditional(
          "to=offset",
          h(
            "div",
            { class: "columns" },
            field({
              name: "shard",
              label: "Shard",
              options: (subscription.status?.shards ?? []).map(({ shard }) => String(shard)),
            }),
            field({ name: "offset", label: "Offset", required: true, attributes: { inputmode: "numeric" } }),
          ),
        ),
        preview,
        h("p", { class: "muted" }, "Messages that are in flight can no longer be acknowledged after the seek."),
      ),
    ),
    done() {
      toast("Moved the subscription.");
      return refresh();
    },
  });
  schedulePreview();
}
