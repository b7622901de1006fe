// The dialogs that create a stream and change its settings.
import { ApiError, call, etagOf, path, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { bytes, durationMs, plural } from "../core/format.js";
import { href, navigate } from "../core/router.js";
import { caller, serverNow } from "../core/session.js";
import { toast } from "../ui/basics.js";
import { confirmDialog, formDialog } from "../ui/dialog.js";
import { FieldError, field } from "../ui/form.js";
import { pairsField } from "../ui/pairs.js";

/** @typedef {import("./stream-table.js").Stream} Stream */
/** @typedef {import("../ui/form.js").Values} Values */

const SIZE_UNITS = /** @type {const} */ ([
  ["TiB", 2n ** 40n],
  ["GiB", 2n ** 30n],
  ["MiB", 2n ** 20n],
  ["KiB", 1024n],
]);

/**
 * Writes a size in the largest unit that is exact.
 * @param {string | null | undefined} size
 */
function sizeText(size) {
  if (!size) return "";
  const unit = SIZE_UNITS.find(([, factor]) => BigInt(size) % factor === 0n);
  return unit ? `${BigInt(size) / unit[1]}${unit[0]}` : size;
}

/**
 * Returns the bytes in a field, or null if it is empty.
 * @param {Values} values
 * @param {string} name
 */
function readSize(values, name) {
  const text = values[name].replaceAll(" ", "").toLowerCase();
  if (!text) return null;
  const [, amount, unit] = /^([1-9]\d*)([kmgt]ib|b)?$/.exec(text) ?? [];
  if (!amount) throw new FieldError(name, "Enter a whole number of bytes, KiB, MiB, GiB or TiB, such as 500MiB.");
  return String(BigInt(amount) * (SIZE_UNITS.find(([title]) => title.toLowerCase() === unit)?.[1] ?? 1n));
}

/**
 * Returns the value of an optional field for a merge patch: undefined if it is unchanged, and null if it was cleared.
 * @param {string} text
 * @param {string | undefined} before
 */
function changed(text, before) {
  return text.trim() === (before ?? "") ? undefined : text.trim() || null;
}

function tableField() {
  return field({
    label: "Table",
    name: "table",
    type: "checkbox",
    hint: "Keeps the latest record of each key as a row, whatever the retention is. Records must be JSON and have a key. This cannot be undone.",
  });
}

/** @param {Partial<Stream>} stream Has no name if it is being created. */
function ageHint({ name, default_retention: isDefault }) {
  if (isDefault) return "This default age never deletes a record that a reader still needs.";
  return name ? "For example 12h or 30d." : "For example 12h or 30d. The history of a table defaults to 7d.";
}

/**
 * The fields that both dialogs have.
 * @param {Pick<Stream, "retention" | "labels"> & Partial<Stream>} stream
 */
function settingsFields(stream, canExpire = true) {
  const { retention, labels, limits, idle_ttl: idleTTL, expires_at: expiresAt, close_after: close } = stream;
  const labelsField = pairsField({ title: "Labels", noun: "label", pointer: "/labels", initial: labels });
  const placeholder = "No limit";
  const nodes = [
    h(
      "div",
      { class: "columns" },
      field({
        label: "Keep records for",
        name: "age",
        pointer: "/retention/age",
        value: retention.age,
        placeholder,
        hint: ageHint(stream),
      }),
      field({
        label: "Keep at most",
        name: "size",
        pointer: "/retention/bytes",
        value: sizeText(retention.bytes),
        placeholder,
        hint: "For example 10GiB.",
      }),
    ),
    h("p", { class: "hint" }, "A limit that you set deletes the oldest records, even if no consumer has read them."),
    caller.server.tiering &&
      h(
        "details",
        { open: Boolean(stream.tier) },
        h("summary", null, "Object storage"),
        field({
          label: "Keep in local storage for",
          name: "local",
          pointer: "/tier/local",
          value: stream.tier?.local,
          placeholder: "Do not upload",
          hint:
            "For example 1d. Older records are read from the bucket." +
            (retention.age || retention.bytes
              ? " The limits above also delete records from the bucket, so raise them to keep more history."
              : ""),
        }),
      ),
    labelsField.node,
    h(
      "details",
      { open: Boolean(idleTTL ?? expiresAt ?? close), hidden: !canExpire },
      h("summary", null, "Expiry"),
      h("p", { class: "hint" }, "An expired stream is deleted with all of its records. Set at most one of these."),
      h(
        "div",
        { class: "columns" },
        field({ label: "Delete when idle for", name: "idle", pointer: "/idle_ttl", value: idleTTL, placeholder: "1h" }),
        field({
          label: "Delete at",
          name: "expires",
          pointer: "/expires_at",
          value: expiresAt,
          placeholder: "2030-01-01T00:00:00Z",
        }),
      ),
      field({ label: "Close after no append for", name: "silence", pointer: "/close_after", value: close }),
    ),
    h(
      "details",
      { open: limits !== undefined },
      h("summary", null, "Append limits"),
      h("p", { class: "hint" }, "Appends beyond these limits are rejected. No records are deleted."),
      h(
        "div",
        { class: "columns" },
        field({
          label: "Requests per second",
          name: "requests",
          type: "number",
          pointer: "/limits/requests_per_second",
          value: limits?.requests_per_second,
          placeholder,
        }),
        field({
          label: "Bytes per second",
          name: "rate",
          pointer: "/limits/bytes_per_second",
          value: sizeText(limits?.bytes_per_second),
          placeholder,
        }),
        field({
          label: "Storage quota",
          name: "quota",
          pointer: "/limits/stored_bytes",
          value: sizeText(limits?.stored_bytes),
          placeholder,
        }),
      ),
    ),
  ];
  /** @param {Values} values */
  const read = values => {
    const newLimits = {
      requests_per_second: values.requests ? Number(values.requests) : null,
      bytes_per_second: readSize(values, "rate"),
      stored_bytes: readSize(values, "quota"),
    };
    const local = "local" in values ? changed(values.local.replaceAll(" ", ""), stream.tier?.local) : undefined;
    return {
      // Sending an unchanged age would turn a default age into a chosen one.
      retention: { age: changed(values.age.replaceAll(" ", ""), retention.age ?? undefined), bytes: readSize(values, "size") },
      tier: local && { local },
      table: "table" in values || undefined,
      idle_ttl: changed(values.idle, idleTTL),
      expires_at: changed(values.expires, expiresAt),
      close_after: changed(values.silence, close),
      // In a merge patch, null removes a label.
      labels: { ...Object.fromEntries(Object.keys(labels).map(name => [name, null])), ...labelsField.read() },
      limits: limits || Object.values(newLimits).some(limit => limit !== null) ? newLimits : undefined,
    };
  };
  return { nodes, read };
}

export function createStream() {
  const settings = settingsFields({ retention: { age: null, bytes: null }, labels: {} });
  /** @param {Values} values */
  const request = values => {
    if (!/^[A-Za-z0-9][\w.~-]{0,254}$/.test(values.name.trim())) {
      throw new FieldError(
        "name",
        "Use 1 to 255 letters, digits and the characters . _ ~ -, starting with a letter or digit.",
      );
    }
    const contentType = values.type.trim() || undefined;
    const body = { shards: Number(values.shards), content_type: contentType, ...settings.read(values) };
    return { method: "PUT", path: path`/v1/streams/${values.name.trim()}`, headers: { "If-None-Match": "*" }, body };
  };
  formDialog({
    title: "Create stream",
    submitLabel: "Create stream",
    request,
    body: [
      field({ label: "Name", name: "name", required: true, placeholder: "orders" }),
      field({
        label: "Shards",
        name: "shards",
        type: "number",
        value: 1,
        required: true,
        hint: "Records with the same key stay in order within one shard (partition). The number cannot be changed later.",
      }),
      field({
        label: "Content type",
        name: "type",
        pointer: "/content_type",
        placeholder: "Any",
        hint: "Appends of other types are rejected. The type cannot be changed later.",
      }),
      tableField(),
      settings.nodes,
    ],
    submit: values =>
      call(request(values)).catch(error => {
        throw error.code === "already_exists"
          ? new FieldError("name", "A stream with this name already exists.")
          : error;
      }),
    done({ name }) {
      toast(`Created the stream ${name}.`);
      navigate(href("streams", name));
    },
  });
}

/**
 * Describes the records that a stricter retention would delete now.
 * @param {Stream} stream
 * @param {{age?: string | null, bytes: string | null}} retention The age is undefined if it is unchanged.
 */
async function retentionLosses(stream, { age, bytes: size }) {
  const losses = [];
  const ageMs = durationMs(age ?? "");
  // A stream with the default age can hold records of any age for its readers.
  const ageBeforeMs = stream.retention.age && !stream.default_retention ? durationMs(stream.retention.age) : Infinity;
  if (age && ageMs < ageBeforeMs && ageMs < serverNow()) {
    const body = { before: `@${new Date(serverNow() - ageMs).toISOString()}` };
    /** @type {{items: {deleted: string}[]}} */
    const { items } = await call({
      method: "POST",
      path: path`/v1/streams/${stream.name}:trim`,
      query: { dry_run: true },
      body,
    });
    const deleted = items.reduce((sum, shard) => sum + BigInt(shard.deleted), 0n);
    if (deleted > 0n) losses.push(`${plural(deleted, "record")} older than ${age} will be deleted.`);
  }
  // The limit is divided among the shards, so one shard can exceed its share although the stream is below the limit.
  const isSmaller = size && (!stream.retention.bytes || BigInt(size) < BigInt(stream.retention.bytes));
  if (isSmaller && BigInt(size) / BigInt(stream.shards) < BigInt(stream.stats.bytes)) {
    const share = stream.shards > 1 ? `${bytes(Number(size) / stream.shards)} in any shard` : bytes(size);
    losses.push(`The stream holds ${bytes(stream.stats.bytes)}. The oldest records beyond ${share} will be deleted.`);
  }
  return losses;
}

/**
 * Fetches a stream with the header that makes a change fail if the stream has changed since.
 * @param {string} name
 */
export async function loadForChange(name) {
  const address = path`/v1/streams/${name}`;
  const { data, headers } = await send({ path: address, query: { stats: true } });
  const precondition = { "If-Match": etagOf(headers) };
  return { stream: /** @type {Stream} */ (data), address, precondition };
}

/**
 * Rewords the error for a failed precondition, and rethrows any other.
 * @param {unknown} error
 * @returns {never}
 */
export function explainConflict(error) {
  if (!(error instanceof ApiError) || error.code !== "revision_mismatch") throw error;
  throw new Error(
    "Another client changed this stream after you opened this dialog. Nothing was changed. Close the dialog and try again.",
  );
}

/** @param {string} name @param {() => unknown} onChange */
export async function editStream(name, onChange, isView = false) {
  const { stream, address, precondition } = await loadForChange(name);
  const settings = settingsFields(stream, !isView && name !== "_audit");
  const saved = () => {
    toast(`Saved the settings of ${name}.`);
    onChange();
  };
  /** @param {Values} values */
  const request = values => ({ method: "PATCH", path: address, headers: precondition, body: settings.read(values) });
  formDialog({
    title: `Edit ${name}`,
    submitLabel: "Save",
    body: [settings.nodes, !stream.table && !stream.content_type && !isView && !name.startsWith("_") && tableField()],
    request,
    async submit(values) {
      const change = request(values);
      const losses = await retentionLosses(stream, change.body.retention);
      if (losses.length === 0) await call(change).catch(explainConflict);
      return { change, losses };
    },
    done: ({ change, losses }) =>
      losses.length === 0
        ? saved()
        : confirmDialog({
            title: `Reduce the retention of ${name}?`,
            submitLabel: "Save and delete records",
            consequences: [
              ...losses,
              "Subscriptions skip the deleted records that they have not received.",
              "This cannot be undone.",
            ],
            request: () => change,
            submit: () => call(change).catch(explainConflict),
            done: saved,
          }),
  });
}
