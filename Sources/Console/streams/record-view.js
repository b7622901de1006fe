// Shows one record: a line for a table, and its full details.
import { path } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, count, fullTime } from "../core/format.js";
import { href } from "../core/router.js";
import { badge, button, download, facts } from "../ui/basics.js";
import { copyButton, curlButton } from "../ui/copy.js";
import { cut, jsonLine, jsonView, textView } from "../ui/json-view.js";

/**
 * @typedef {object} StoredRecord A record has either `value`, or `value_base64` and `content_type`.
 * @property {number} shard
 * @property {string} offset
 * @property {string} timestamp
 * @property {string} [key]
 * @property {Record<string, string>} [headers]
 * @property {import("../core/json.js").RawJSON} [value]
 * @property {string} [value_base64]
 * @property {string} [value_text]
 * @property {string} [content_type]
 */

const PREVIEW_LENGTH = 240;
const HEX_BYTES_MAX = 4096;

/** @param {string} base64 */
function decode(base64) {
  return Uint8Array.from(atob(base64), character => character.charCodeAt(0));
}

/** @param {Uint8Array} data */
function hex(data) {
  return Array.from(data, byte => byte.toString(16).padStart(2, "0")).join(" ");
}

/**
 * Returns lines of 16 bytes, each with its position and its printable characters.
 * @param {Uint8Array} data
 */
function hexDump(data) {
  return Array.from({ length: Math.ceil(data.length / 16) }, (_, line) => {
    const part = data.subarray(line * 16, line * 16 + 16);
    const printable = Array.from(part, byte => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    return `${(line * 16).toString(16).padStart(4, "0")}  ${hex(part).padEnd(47)}  ${printable}`;
  }).join("\n");
}

/**
 * Returns the bytes as text, or null unless they are UTF-8 without NUL characters.
 * @param {Uint8Array} data
 */
function asText(data) {
  try {
    return data.includes(0) ? null : new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data);
  } catch {
    return null;
  }
}

/**
 * The start of a record's value, for one line of a table.
 * @param {StoredRecord} record
 */
export function valuePreview({ value, value_text: text, value_base64: base64 = "", content_type: type = "" }) {
  if (value) return h("span", { class: "mono" }, jsonLine(value.text, PREVIEW_LENGTH));
  const start = text === undefined ? hex(decode(base64.slice(0, 64))) : cut(text, PREVIEW_LENGTH);
  const isCut = text === undefined ? base64.length > 64 : text.length > PREVIEW_LENGTH;
  return [badge(cut(type.split(";")[0], 40)), " ", h("span", { class: "mono" }, start, isCut && "…")];
}

/**
 * A record's metadata and whole value.
 * @param {string} stream
 * @param {StoredRecord} record
 */
export function recordDetails(stream, record) {
  const { shard, offset, key, value } = record;
  const data = value ? new TextEncoder().encode(value.text) : decode(record.value_base64 ?? "");
  const text = value?.text ?? record.value_text ?? asText(data);
  const headers = Object.entries(record.headers ?? {});
  const none = h("span", { class: "muted" }, "None");
  const link = href("streams", stream, { shard, from: offset, open: true });
  const request = { path: path`/v1/streams/${stream}/shards/${shard}/records`, query: { from: offset, limit: 1 } };
  const quiet = /** @type {const} */ ({ small: true, kind: "quiet" });
  return h(
    "div",
    { class: "record" },
    h(
      "div",
      { class: "stack" },
      value
        ? jsonView(value, "Value")
        : text !== null
          ? textView(text, "Value")
          : h("div", { class: "hex" }, textView(hexDump(data.subarray(0, HEX_BYTES_MAX)), "Value in hexadecimal")),
      text === null &&
        data.length > HEX_BYTES_MAX &&
        h(
          "p",
          { class: "muted" },
          `Showing the first ${count(HEX_BYTES_MAX)} of ${count(data.length)} bytes. Download the value to get all of it.`,
        ),
      h(
        "div",
        { class: "row" },
        copyButton(text === null ? "Copy as base64" : "Copy value", text ?? record.value_base64 ?? "", quiet),
        button(
          "Download",
          () => download([data], `${stream}-${shard}-${offset}.${value ? "json" : text === null ? "bin" : "txt"}`),
          { ...quiet, icon: "download" },
        ),
        copyButton("Copy link", location.origin + link, { ...quiet, icon: "link" }),
        curlButton(request, quiet),
      ),
    ),
    facts([
      ["Time", h("time", { datetime: record.timestamp, title: record.timestamp }, fullTime(record.timestamp))],
      ["Position", `Shard ${shard}, offset ${offset}`],
      [
        "Key",
        key === undefined
          ? h("span", { class: "muted" }, "None")
          : h(
              "a",
              { class: "mono exact", href: href("streams", stream, { key }), title: "Show the records with this key" },
              key || '""',
            ),
      ],
      ["Value", `${record.content_type ?? "JSON"}, ${bytes(data.length)}`],
      [
        "Headers",
        headers.length
          ? headers.map(([name, content]) =>
              h("div", { class: "mono exact" }, h("bdi", { class: "muted" }, name), ": ", h("bdi", null, content)),
            )
          : none,
      ],
    ]),
  );
}
