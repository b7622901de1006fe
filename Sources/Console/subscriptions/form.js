// The dialogs that create and edit a subscription.
import { mergePatch } from "../core/documents.js";
import { h } from "../core/dom.js";
import { href, navigate } from "../core/router.js";
import { serverNow } from "../core/session.js";
import { toast } from "../ui/basics.js";
import { formDialog } from "../ui/dialog.js";
import { field } from "../ui/form.js";
import {
  conditional,
  integerFrom,
  nameField,
  nameFrom,
  showSections,
  streamField,
  timeField,
  timeFrom,
} from "../ui/inputs.js";
import { pairsField } from "../ui/pairs.js";
import { filterFields, filterFrom } from "../ui/sql.js";
import { completeCredentials, credentialFields, credentialsFrom, credentialValues } from "./credentials.js";
import { pathOf } from "./model.js";
import { showSigningSecret } from "./webhook.js";

/** @typedef {import("./model.js").Subscription} Subscription */
/** @typedef {import("../ui/form.js").Values} Values */

/**
 * The server's defaults, as the text of the fields.
 * @type {Values}
 */
const DEFAULTS = {
  type: "pull",
  where: "",
  select: "",
  delay: "",
  delete_with_stream: "",
  dead_letter: "",
  max_in_flight: "1000",
  ack_deadline: "30s",
  max_deliveries: "16",
  backoff: "1s, 5s, 30s",
  url: "",
  format: "record",
  forward_headers: "",
  public_only: "false",
  timeout: "15s",
  concurrency: "8",
  rate_limit: "",
  retry: "5s, 5m, 30m, 2h, 5h, 10h, 14h, 20h, 24h",
  disable_after: "120h",
  max_records: "100",
  linger: "100ms",
  ...credentialValues({}),
};

/**
 * Returns the text of the fields for a subscription.
 * @param {Subscription} subscription
 * @returns {Values}
 */
function valuesFor(subscription) {
  const { delivery } = subscription;
  /** @type {Record<string, any>} */
  const stored = {
    ...subscription,
    ...delivery,
    ...delivery.batch,
    ...credentialValues(delivery),
    dead_letter: subscription.dead_letter?.stream,
  };
  return Object.fromEntries(
    Object.entries(DEFAULTS).map(([key, preset]) => [
      key,
      stored[key] === undefined ? preset : [stored[key]].flat().join(", "),
    ]),
  );
}

/**
 * Returns the settings that can be changed. A required field that is empty gets its default.
 * @param {Values} values
 * @param {() => Record<string, string>} readHeaders
 */
function settingsFrom(values, readHeaders) {
  const text = (/** @type {string} */ key) => values[key].trim() || DEFAULTS[key];
  const integer = (/** @type {string} */ key) => integerFrom(values, key) ?? Number(DEFAULTS[key]);
  const list = (/** @type {string} */ key) => values[key].split(/[\s,]+/).filter(Boolean);
  const common = {
    ...filterFrom(values),
    delay: text("delay") || null,
    delete_with_stream: Boolean(values.delete_with_stream),
    max_in_flight: integer("max_in_flight"),
    dead_letter: text("dead_letter") ? { stream: text("dead_letter") } : null,
  };
  if (values.type === "pull") {
    return {
      ...common,
      ack_deadline: text("ack_deadline"),
      max_deliveries: integer("max_deliveries"),
      backoff: list("backoff"),
      delivery: { type: "pull" },
    };
  }
  return {
    ...common,
    delivery: {
      type: "webhook",
      url: text("url"),
      format: values.format,
      forward_headers: values.format === "record" ? list("forward_headers") : [],
      public_only: values.public_only === "true",
      timeout: text("timeout"),
      concurrency: integer("concurrency"),
      rate_limit: integerFrom(values, "rate_limit"),
      retry: list("retry"),
      disable_after: values.disable_after.trim() || null,
      headers: readHeaders(),
      ...credentialsFrom(values),
      batch: values.format === "batch" ? { max_records: integer("max_records"), linger: text("linger") } : undefined,
    },
  };
}

/** @param {Record<string, string>} [initial] */
function headersField(initial) {
  return pairsField({ title: "Custom headers", noun: "header", pointer: "/delivery/headers", initial });
}

/** @param {Values} values @param {HTMLElement} headers */
function settingsFields(values, headers) {
  /** @param {string} key @param {string} label @param {Partial<import("../ui/form.js").FieldOptions>} [options] */
  const setting = (key, label, options) => field({ name: key, label, value: values[key], ...options });
  /** @type {typeof setting} */
  const delivery = (key, label, options) => setting(key, label, { pointer: `/delivery/${key}`, ...options });
  return [
    delivery("type", "Delivery", {
      options: [
        ["pull", "Pull: workers request records"],
        ["webhook", "Webhook: the server sends records to a URL"],
      ],
    }),
    conditional(
      "type=webhook",
      delivery("url", "Endpoint URL", { required: true, placeholder: "https://example.com/webhooks" }),
      delivery("format", "Body", {
        options: [
          ["record", "The record's value"],
          ["cloudevents", "One CloudEvent"],
          ["batch", "A batch of CloudEvents"],
        ],
      }),
      conditional("format=record", delivery("forward_headers", "Record headers to forward", { placeholder: "None" })),
      delivery("public_only", "Allowed addresses", {
        options: [
          ["false", "All that the server allows"],
          ["true", "Only public addresses"],
        ],
      }),
      conditional(
        "format=batch",
        h(
          "div",
          { class: "columns" },
          setting("max_records", "Records per batch", { pointer: "/delivery/batch/max_records" }),
          setting("linger", "Wait to fill a batch", { pointer: "/delivery/batch/linger" }),
        ),
      ),
    ),
    filterFields(values, {
      where: "Records that do not match are skipped permanently, unless you seek back.",
      select: "Replaces each delivered value with these fields.",
    }),
    streamField({
      name: "dead_letter",
      label: "Dead-letter stream",
      value: values.dead_letter,
      placeholder: "None",
      hint: "An existing stream that receives a copy of each record that cannot be delivered.",
    }),
    h(
      "details",
      null,
      h("summary", null, "Advanced settings"),
      h(
        "div",
        { class: "stack" },
        conditional(
          "type=pull",
          h(
            "div",
            { class: "columns" },
            setting("ack_deadline", "Acknowledgement deadline", { hint: "From 100ms to 12h." }),
            setting("max_deliveries", "Maximum deliveries", { hint: "Then the record is dead-lettered." }),
          ),
          setting("backoff", "Redelivery delays", {
            hint: "The last delay repeats. If empty, records are redelivered immediately.",
          }),
        ),
        conditional(
          "type=webhook",
          delivery("retry", "Retry delays", { hint: "After the last retry, the record is dead-lettered." }),
          h(
            "div",
            { class: "columns" },
            delivery("timeout", "Timeout", { hint: "From 100ms to 2m." }),
            delivery("concurrency", "Concurrent requests", { hint: "From 1 to 256." }),
            delivery("rate_limit", "Requests per second", { placeholder: "No limit" }),
            delivery("disable_after", "Disable after failing for", { placeholder: "Never" }),
          ),
          headers,
          credentialFields(values),
        ),
        setting("delay", "Delay after the append", { placeholder: "None", hint: "For example 30s or 2h." }),
        setting("max_in_flight", "Maximum records in flight"),
        setting("delete_with_stream", "Delete together with the stream", { type: "checkbox" }),
      ),
    ),
  ];
}

/** @param {Subscription} subscription The response, which contains the secret if the server has generated one. */
function showNewSecret({ delivery: { secret } }) {
  if (secret?.startsWith("whsec_")) showSigningSecret(secret);
}

/** @param {import("./list.js").Kind} kind @param {string} stream The stream to suggest. */
export function createSubscription(kind, stream) {
  const headers = headersField();
  formDialog({
    title: `Create a ${kind.noun}`,
    submitLabel: "Create",
    body: showSections(
      h(
        "div",
        { class: "stack" },
        h(
          "div",
          { class: "columns" },
          nameField("billing"),
          streamField({ name: "stream", label: "Stream", value: stream, required: true }),
          field({
            name: "start",
            label: "Start at",
            options: [
              ["earliest", "The oldest record"],
              ["tail", "New records only"],
              ["time", "A time"],
              ["rows", "The current rows of a table or view"],
            ],
          }),
          field({
            name: "ordering",
            label: "Ordering",
            options: [
              ["key", "By key"],
              ["shard", "By shard"],
              ["none", "None"],
            ],
            hint: "Cannot be changed later.",
          }),
        ),
        conditional(
          "start=time",
          timeField({ name: "time", label: "Start time", value: serverNow() - 3_600_000, required: true }),
        ),
        settingsFields({ ...DEFAULTS, type: kind.delivery }, headers.node),
      ),
    ),
    request: values => ({
      method: "PUT",
      path: pathOf({ name: nameFrom(values) }),
      headers: { "If-None-Match": "*" },
      body: {
        stream: values.stream.trim(),
        start: values.start === "time" ? `@${timeFrom(values, "time")}` : values.start,
        ordering: values.ordering,
        ...settingsFrom(values, headers.read),
      },
    }),
    done(created) {
      navigate(href(created.delivery.type === kind.delivery ? kind.page : "subscriptions", created.name));
      showNewSecret(created);
    },
  });
}

/**
 * Sends only the changed settings.
 * @param {Subscription} subscription
 * @param {string} etag
 * @param {() => unknown} refresh
 */
export function editSubscription(subscription, etag, refresh) {
  const initial = valuesFor(subscription);
  const headers = headersField(subscription.delivery.headers);
  formDialog({
    title: "Edit the subscription",
    submitLabel: "Save",
    body: showSections(h("div", { class: "stack" }, settingsFields(initial, headers.node))),
    request(values) {
      // Settings that no longer apply, such as those of the other delivery type, are left out instead of being removed.
      const isSameType = values.type === initial.type;
      const settings = settingsFrom(values, headers.read);
      const patch = isSameType
        ? mergePatch(
            settingsFrom(initial, () => subscription.delivery.headers ?? {}),
            settings,
          )
        : { ...settings, ...mergePatch(filterFrom(initial), filterFrom(values)) };
      if (patch.delivery?.batch === null) delete patch.delivery.batch;
      completeCredentials(patch.delivery, values);
      return { method: "PATCH", path: pathOf(subscription), headers: { "If-Match": etag }, body: patch };
    },
    done(changed) {
      toast("Saved the settings.");
      showNewSecret(changed);
      if (changed.delivery.type === initial.type) refresh();
      else navigate(href("subscriptions", changed.name));
    },
  });
}
