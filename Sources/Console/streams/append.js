// The dialog that appends one record.
import { call, path, target } from "../core/api.js";
import { h } from "../core/dom.js";
import { RawJSON, stringify } from "../core/json.js";
import { href } from "../core/router.js";
import { can } from "../core/session.js";
import { toast } from "../ui/basics.js";
import { formDialog } from "../ui/dialog.js";
import { FieldError, field } from "../ui/form.js";
import { pairsField } from "../ui/pairs.js";

/** @typedef {import("../ui/form.js").Values} Values */

/**
 * Returns the fields of a record that hold its value. JSON is sent exactly as it was typed.
 * @param {Values} values
 */
function valueFields({ format, value }) {
  if (format === "text") {
    const binary = Array.from(new TextEncoder().encode(value), byte => String.fromCharCode(byte)).join("");
    return { value_base64: btoa(binary), content_type: "text/plain; charset=utf-8" };
  }
  try {
    if (format === "base64") return { value_base64: btoa(atob(value)) };
    JSON.parse(value);
    return { value: new RawJSON(value.trim()) };
  } catch (error) {
    throw new FieldError(
      "value",
      format === "base64"
        ? "The value is not valid base64."
        : `The value is not valid JSON. Correct it, or choose the format Text. ${/** @type {Error} */ (error).message}`,
    );
  }
}

/** @param {import("./stream-table.js").Stream} stream @param {() => unknown} onAppend */
export function appendRecord({ name, shards }, onAppend) {
  const headersField = pairsField({ title: "Headers", noun: "header", pointer: "/records/0/headers" });
  /** @param {Values} values @returns {import("../core/api.js").Request} */
  function request(values) {
    const address = values.shard
      ? path`/v1/streams/${name}/shards/${values.shard}/records`
      : path`/v1/streams/${name}/records`;
    const headers = headersField.read();
    const record = {
      key: values.key || undefined,
      headers: Object.keys(headers).length ? headers : undefined,
      ...valueFields(values),
    };
    if (record.value && !record.key && !record.headers) return { method: "POST", path: address, body: record.value };
    return {
      method: "POST",
      path: address,
      headers: { "Content-Type": "application/vnd.millrace.records+json" },
      body: { records: [record] },
    };
  }
  // Submitting the same record again after a lost response reuses the idempotency key, so it is not appended twice.
  let attempt = { content: "", key: "" };
  formDialog({
    title: `Append a record to ${name}`,
    submitLabel: "Append",
    request,
    body: [
      field({
        label: "Value",
        name: "value",
        type: "textarea",
        pointer: "/records/0/value",
        placeholder: '{"item": "teapot"}',
        attributes: { rows: 7 },
      }),
      h(
        "div",
        { class: "columns" },
        field({
          label: "Format",
          name: "format",
          options: [
            ["json", "JSON"],
            ["text", "Text"],
            ["base64", "Binary, as base64"],
          ],
        }),
        field({ label: "Key", name: "key", pointer: "/records/0/key", placeholder: "None" }),
        shards > 1 &&
          field({
            label: "Shard",
            name: "shard",
            options: [["", "Chosen by the key"], ...Array.from({ length: shards }, (_, shard) => String(shard))],
          }),
      ),
      headersField.node,
    ],
    submit(values) {
      const append = request(values);
      const content = target(append) + stringify(append.body);
      if (content !== attempt.content) attempt = { content, key: crypto.getRandomValues(new Uint32Array(4)).join("-") };
      return call({ ...append, headers: { ...append.headers, "Idempotency-Key": attempt.key } });
    },
    done({ ranges: [{ shard, start }] }) {
      const link =
        can("streams:read", name) &&
        h("a", { href: href("streams", name, { shard, from: start, open: true }) }, "View");
      toast([`Appended at offset ${start} of shard ${shard}. `, link]);
      onAppend();
    },
  });
}
