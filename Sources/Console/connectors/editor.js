// The form that creates or edits a connector, with its connection check and stream discovery.
import { ApiError, call, etagOf, path, send } from "../core/api.js";
import { equal, mergePatch } from "../core/documents.js";
import { h, replace } from "../core/dom.js";
import { plural } from "../core/format.js";
import { href, navigate } from "../core/router.js";
import { can } from "../core/session.js";
import { button, notice, pageHeader, section, toast } from "../ui/basics.js";
import { curlButton } from "../ui/copy.js";
import { FieldError, field, form, showError, valuesOf } from "../ui/form.js";
import { conditional, nameField, nameFrom, showSections, streamField } from "../ui/inputs.js";
import { retained } from "../ui/resource.js";
import { filterFields, filterFrom } from "../ui/sql.js";
import { view } from "../ui/view.js";
import { configurationEditor } from "./configuration.js";
import { initialValue, resolve } from "./json-schema.js";
import { pathOf, pathsFrom, pathsText } from "./model.js";
import { streamSelection } from "./stream-selection.js";

/** @typedef {import("./model.js").Connector} Connector */
/** @typedef {import("../ui/form.js").Values} Values */
/** @typedef {{name: string, kind: string, spec: Record<string, any>}} ConnectorType */

const SETTINGS = /** @type {const} */ ([
  "created_at",
  "config",
  "schedule",
  "streams",
  "stream",
  "where",
  "select",
  "mode",
  "target",
  "namespace",
  "primary_key",
  "keep_unmatched",
  "dead_letter",
]);

/** @type {[string, string][]} */
const MODES = [
  ["append", "Append every record"],
  ["append_dedup", "Keep the latest record for each primary key"],
  ["overwrite", "Replace the target on every run"],
];

/** @param {ConnectorType} type @param {Connector} [stored] */
function destinationFields({ spec }, stored) {
  const supported = spec.supported_destination_sync_modes;
  return [
    streamField({ name: "stream", label: "Stream to export", value: stored?.stream, required: true }),
    filterFields(stored ?? {}, {
      where: "A changed filter applies from the last checkpoint on.",
      select: "The target's columns and the primary key refer to these fields.",
    }),
    h(
      "div",
      { class: "columns" },
      field({ name: "target", label: "Target table", value: stored?.target, placeholder: "The name of the stream" }),
      field({
        name: "namespace",
        label: "Target namespace",
        value: stored?.namespace,
        placeholder: "The destination's default",
      }),
    ),
    field({
      name: "mode",
      label: "Mode",
      value: stored?.mode,
      options: MODES.filter(([mode]) => !supported?.length || supported.includes(mode) || mode === stored?.mode),
    }),
    conditional(
      "mode=append_dedup",
      field({
        name: "primary_key",
        label: "Primary key",
        value: pathsText(stored?.primary_key),
        required: true,
        placeholder: "id",
        hint: "Separate several fields with commas, and nested fields with dots.",
      }),
      field({
        name: "keep_unmatched",
        type: "checkbox",
        label: "Keep a row when a later record does not match the filter",
        value: stored?.keep_unmatched,
      }),
    ),
    streamField({
      name: "dead_letter",
      label: "Dead-letter stream",
      value: stored?.dead_letter?.stream,
      hint: "Receives the records that the filter or the destination rejects.",
    }),
  ];
}

/** @param {Values} values @param {Connector} [stored] */
function destinationFrom(values, stored) {
  const stream = values.stream.trim();
  const deadLetter = values.dead_letter.trim();
  return {
    stream,
    ...filterFrom(values),
    mode: values.mode,
    target: values.target.trim() || stream,
    namespace: values.namespace.trim() || undefined,
    primary_key:
      values.mode === "append_dedup" ? pathsFrom(values.primary_key, stored?.primary_key) : stored?.primary_key,
    keep_unmatched:
      values.mode === "append_dedup" && values.keep_unmatched ? true : stored?.keep_unmatched && false,
    dead_letter: deadLetter ? { stream: deadLetter } : undefined,
  };
}

function scheduleFields(schedule = "continuous") {
  const kind = ["continuous", "once"].includes(schedule)
    ? schedule
    : schedule.startsWith("every ")
      ? "interval"
      : "cron";
  return h(
    "div",
    { class: "columns" },
    field({
      name: "runs",
      label: "Run",
      value: kind,
      options: [
        ["continuous", "Continuously"],
        ["once", "Once"],
        ["interval", "At an interval"],
        ["cron", "On a cron schedule"],
      ],
    }),
    conditional(
      "runs=interval",
      field({
        name: "interval",
        pointer: "/schedule",
        label: "Interval",
        required: true,
        value: kind === "interval" ? schedule.slice(6) : "1h",
        hint: "Such as 30s, 5m, 1h or 7d.",
      }),
    ),
    conditional(
      "runs=cron",
      field({
        name: "cron",
        pointer: "/schedule",
        label: "Cron expression",
        required: true,
        value: kind === "cron" ? schedule : "0 3 * * *",
        hint: "Five fields, in UTC.",
      }),
    ),
  );
}

/** @param {Values} values */
function scheduleFrom({ runs, interval, cron }) {
  return runs === "interval" ? `every ${interval.trim()}` : runs === "cron" ? cron.trim() : runs;
}

/**
 * Saves the connector. The missing streams of a source are created only after the server has accepted everything else.
 * @param {import("../core/api.js").Request & {body: Record<string, any>}} request
 * @param {boolean} createsStreams
 */
async function save(request, createsStreams) {
  try {
    return await call(request);
  } catch (error) {
    if (!createsStreams || !(error instanceof ApiError && error.code === "stream_not_found")) throw error;
  }
  for (const { stream } of request.body.streams ?? []) {
    if (can("streams:manage", stream)) await call({ method: "PUT", path: path`/v1/streams/${stream}`, body: {} });
  }
  return call(request);
}

/**
 * @param {ConnectorType} type
 * @param {AbortSignal} signal
 * @param {Connector} [stored]
 * @param {string} [etag]
 */
function connectorForm(type, signal, stored, etag = "") {
  const schema = type.spec.connectionSpecification ?? {};
  const configuration = configurationEditor(
    schema,
    (stored ? stored.config : initialValue(resolve(schema, schema), schema)) ?? {},
  );
  const selection = type.kind === "source" ? streamSelection(stored?.streams ?? []) : null;

  /** @param {Values} values */
  function request(values) {
    const name = stored?.name ?? nameFrom(values);
    const settings = {
      config: configuration.read(),
      ...(selection ? { streams: selection.read(values) } : destinationFrom(values, stored)),
      schedule: scheduleFrom(values),
    };
    if (!stored)
      return {
        method: "PUT",
        path: pathOf({ name }),
        headers: /** @type {{}} */ ({ "If-None-Match": "*" }),
        body: { type: type.name, ...settings },
      };
    const before = Object.fromEntries(Object.entries(stored).filter(([key]) => key in settings));
    return { method: "PATCH", path: pathOf(stored), headers: { "If-Match": etag }, body: mergePatch(before, settings) };
  }

  /**
   * A button that runs the connector's program with the current configuration, and a place for the result.
   * @param {string} title
   * @param {string} verb
   * @param {(result: any) => Node} show
   */
  function probe(title, verb, show) {
    const result = h("div", { class: "probe", role: "status" });
    configuration.node.addEventListener("input", () => replace(result));
    const run = async () => {
      showError(element, null);
      try {
        const body = { config: configuration.read(), connector: stored?.name };
        replace(
          result,
          h("p", { class: "muted" }, "Waiting for the connector. An unreachable host can take 30 seconds…"),
        );
        replace(
          result,
          show(await call({ method: "POST", path: path`/v1/connector_types/${type.name}` + verb, body }, signal)),
        );
      } catch (error) {
        replace(result, !(error instanceof FieldError) && notice("bad", /** @type {Error} */ (error).message));
        if (error instanceof FieldError) showError(element, error);
      }
    };
    return h("div", { class: "stack" }, h("div", null, button(title, run)), result);
  }

  const documentation = String(type.spec.documentationUrl ?? "");
  const body = showSections(
    h(
      "div",
      { class: "editor" },
      !stored && nameField("my-connector"),
      section(
        {
          title: "Configuration",
          actions: configuration.toggle,
          description:
            /^https?:\/\//.test(documentation) &&
            h("a", { href: documentation, target: "_blank", rel: "noreferrer" }, "Documentation of this connector"),
        },
        configuration.node,
        probe("Check connection", ":check", ({ status, message }) =>
          status === "succeeded"
            ? notice("good", "The check succeeded.", message && message.split("\n").map((/** @type {string} */ line) => h("p", null, line)))
            : notice("bad", `The check failed: ${message ?? "The connector gave no reason."}`),
        ),
      ),
      selection
        ? section(
            { title: "Streams to import" },
            probe("Discover streams", ":discover", ({ streams }) => {
              selection.offer(streams);
              return h("p", { class: "muted" }, `The source offers ${plural(streams.length, "stream")}.`);
            }),
            selection.nodes,
            can("streams:manage") &&
              field({
                name: "create_streams",
                type: "checkbox",
                value: true,
                label: "Create missing Millrace streams with the default settings",
              }),
          )
        : section({ title: "Export" }, destinationFields(type, stored)),
      section(
        {
          title: "Schedule",
          description: stored && "Saving a change that affects the current run restarts it from the last checkpoint.",
        },
        scheduleFields(stored?.schedule),
      ),
    ),
  );

  /** @type {HTMLFormElement} */
  const element = form({
    body,
    submitLabel: stored ? "Save" : "Create and start",
    actions: [
      curlButton(() => {
        showError(element, null);
        try {
          return request(valuesOf(element));
        } catch (error) {
          showError(element, error);
          return null;
        }
      }),
      button("Cancel", href("connectors", stored?.name)),
    ],
    async submit(values) {
      // Pausing or restarting also changes the ETag. Only changed settings are a conflict.
      if (stored) {
        const { data, headers } = await send({ path: pathOf(stored) });
        if (SETTINGS.every(key => equal(data[key], stored[key]))) etag = etagOf(headers);
      }
      const { name } = await save(request(values), Boolean(values.create_streams));
      toast(stored ? "Saved the settings." : `Created the connector ${name}.`);
      if (!signal.aborted) navigate(href("connectors", name, { tab: stored ? null : "log" }));
    },
  });
  element.classList.add("narrow");
  // Enter in the filter of the streams must not create the connector.
  element.addEventListener(
    "keydown",
    event =>
      event.key === "Enter" && /** @type {Element} */ (event.target).matches(".search") && event.preventDefault(),
  );
  return element;
}

/** @param {string} type @param {AbortSignal} signal @returns {Promise<ConnectorType>} */
const loadType = (type, signal) => call({ path: path`/v1/connector_types/${type}` }, signal);

/** @param {string} type @param {AbortSignal} signal */
export function newConnectorPage(type, signal) {
  const retain = retained(signal);
  return [
    pageHeader({
      title: "Create a connector",
      description: type,
      parent: { title: "Connector types", href: href("connectors", "", { new: "choose" }) },
    }),
    view({
      signal,
      everyMs: 0,
      load: attempt => loadType(type, attempt),
      render: loaded => retain(() => connectorForm(loaded, signal)),
    }).node,
  ];
}

/** @param {Connector} connector @param {AbortSignal} signal */
export function settingsPanel(connector, signal) {
  const retain = retained(signal);
  return view({
    signal,
    everyMs: 0,
    load: attempt => Promise.all([loadType(connector.type, attempt), send({ path: pathOf(connector) }, attempt)]),
    render: ([type, { data, headers }]) => retain(() => connectorForm(type, signal, data, etagOf(headers))),
  }).node;
}
