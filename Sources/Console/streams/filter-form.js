// The form above the records of a stream, which chooses the filters and the position.
import { h } from "../core/dom.js";
import { href, navigate } from "../core/router.js";
import { serverNow } from "../core/session.js";
import { FieldError, field, form } from "../ui/form.js";
import { filterFields, filterFrom } from "../ui/sql.js";
import { offsetField, readOffset, readTime, showFieldsFor, timeField } from "./position.js";

/** The server reads at most this many shards in one request. */
export const SHARDS_TOGETHER_MAX = 64;

/**
 * @param {import("./stream-table.js").Stream} stream
 * @param {import("./record-window.js").Selection} selection
 * @param {string} from
 */
export function filterForm(stream, { shard, key, where, select }, from) {
  const start = from === "earliest" ? from : from.startsWith("@") ? "time" : /^\d+$/.test(from) ? "offset" : "latest";
  const fields = {
    time: timeField("Time", (start === "time" && Date.parse(from.slice(1))) || serverNow() - 3_600_000),
    offset: offsetField("Offset", start === "offset" ? from : ""),
  };
  showFieldsFor(start, fields);
  const initialTime = fields.time.querySelector("input")?.value;
  const shards = Array.from({ length: stream.shards }, (_, index) => String(index));
  return form({
    submitLabel: "Apply",
    body: [
      h("div", { class: "expressions" }, filterFields({ where, select })),
      field({ label: "Key", name: "key", value: key, placeholder: "Any key" }),
      stream.shards > 1 &&
        field({
          label: "Shard",
          name: "shard",
          value: shard,
          options: stream.shards > SHARDS_TOGETHER_MAX ? shards : [["", "All shards"], ...shards],
        }),
      field({
        label: "Start at",
        name: "start",
        value: start,
        options: [
          ["latest", "Latest"],
          ["earliest", "Earliest"],
          ["time", "A time"],
          ["offset", "An offset"],
        ],
        attributes: { onchange: event => showFieldsFor(event.target.value, fields) },
      }),
      fields.time,
      fields.offset,
    ],
    submit(values) {
      if (values.start === "offset" && values.shard === "")
        throw new FieldError("shard", "Choose the shard of this offset.");
      // The field has no milliseconds, and cannot distinguish the two occurrences of an hour when clocks go back.
      const isSameTime = start === "time" && values.time === initialTime;
      const time = () => (isSameTime ? from : readTime(values));
      const position = values.start === "time" ? time() : values.start === "offset" ? readOffset(values) : values.start;
      navigate(
        href("streams", stream.name, {
          tab: stream.table ? "records" : null,
          key: values.key,
          shard: values.shard,
          ...filterFrom(values),
          from: position === "latest" ? null : position,
        }),
      );
    },
  });
}
