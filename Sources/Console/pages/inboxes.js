// The list of inboxes, which receive webhooks into streams, or one inbox with its rejected requests.
import { call, path } from "../core/api.js";
import { isObject, mergePatch } from "../core/documents.js";
import { h } from "../core/dom.js";
import { ago, count, fullTime } from "../core/format.js";
import { parse, pretty } from "../core/json.js";
import { href, navigate } from "../core/router.js";
import { caller, can } from "../core/session.js";
import { neighbours } from "../pipeline/neighbours.js";
import { actionMenu } from "../ui/action-menu.js";
import { button, emptyState, facts, missingNodesNotice, pageHeader, section, stats, toast } from "../ui/basics.js";
import { codeBlock, curlButton } from "../ui/copy.js";
import { confirmDialog, formDialog } from "../ui/dialog.js";
import { field, FieldError } from "../ui/form.js";
import { conditional, integerFrom, nameField, nameFrom, showSections, streamField } from "../ui/inputs.js";
import { watchProblems } from "../ui/problems.js";
import { creatorFact } from "../ui/related.js";
import { listView, pageRequest, resourcePage, retained } from "../ui/resource.js";
import { showSecret } from "../ui/secret.js";
import { table } from "../ui/table.js";
import { view } from "../ui/view.js";

/**
 * @typedef {object} Inbox
 * @property {string} name
 * @property {string} stream
 * @property {string} scheme
 * @property {string} path
 * @property {string} [secret]
 * @property {string} [key_pointer]
 * @property {string} [public_url]
 * @property {string} [verify_token]
 * @property {string | false} [split]
 * @property {string[]} [headers]
 * @property {boolean} [raw]
 * @property {{body_bytes?: string, requests_per_second?: number}} [limits]
 * @property {string | null} created_by
 * @property {string} created_at
 * @property {{created_at: string, expires_at: string | null}[]} secrets
 */
/** @typedef {{time: string, reason: string, detail: string, address: string | null, request_id: string}} Rejection */

/** @type {[string, string][]} */
const SCHEMES = [
  ["github", "GitHub"],
  ["discord", "Discord"],
  ["gitlab", "GitLab"],
  ["hubspot", "HubSpot"],
  ["linear", "Linear"],
  ["mailgun", "Mailgun"],
  ["meta", "Meta"],
  ["microsoft_graph", "Microsoft Graph"],
  ["paddle", "Paddle"],
  ["pagerduty", "PagerDuty"],
  ["segment", "Segment libraries"],
  ["sendgrid", "SendGrid"],
  ["shopify", "Shopify"],
  ["slack", "Slack"],
  ["square", "Square"],
  ["standard_webhooks", "Standard Webhooks"],
  ["stripe", "Stripe"],
  ["svix", "Svix"],
  ["telegram", "Telegram"],
  ["twilio", "Twilio"],
  ["zoom", "Zoom"],
  ["hmac", "Other HMAC signature"],
  ["custom", "Custom signature or token"],
  ["url", "Secret URL, without a signature"],
];

/** The settings that can be changed and have no field of their own. */
const JSON_SETTINGS = ["hmac", "signature", "challenges", "responses", "omit", "tolerance", "event_type"];

/** @param {string} name */
const pathOf = name => path`/v1/inboxes/${name}`;
/** @param {Inbox} inbox */
const senderOf = ({ scheme }) => SCHEMES.find(([id]) => id === scheme)?.[1] ?? scheme;
/** @param {Inbox} inbox */
const streamLink = ({ stream }) => h("a", { class: "clipped", href: href("streams", stream) }, stream);

function secretField() {
  return field({
    name: "secret",
    label: "Secret",
    type: "password",
    hint: "The secret or public key that the sender issues. If it issues none, leave this empty to generate one.",
    attributes: { autocomplete: "off" },
  });
}

/** @param {Inbox} inbox */
function showGeneratedSecret({ name, scheme, secret, path: target, verify_token: token }) {
  if (token) showSecret(`Verification token of ${name}`, token, "Enter it in the webhook settings of the sender.");
  if (!secret) return;
  if (scheme === "url") showSecret(`URL of ${name}`, location.origin + target, "Give this URL to the sender.");
  else if (scheme === "segment") showSecret(`Write key of ${name}`, secret, "Give this write key to the library.");
  else showSecret(`Secret of ${name}`, secret, "Enter it in the webhook settings of the sender.");
}

/** @param {Partial<Inbox>} inbox @param {string[]} names */
function pick(inbox, names) {
  return Object.fromEntries(Object.entries(inbox).filter(([name]) => names.includes(name)));
}

/** @param {Inbox} inbox */
function canChange({ stream, created_by: creator }) {
  return can("streams:append", stream) && (creator === caller.name || can("streams:manage", stream));
}

/** @param {Partial<Inbox>} inbox */
function editableFields(inbox) {
  const more = pick(inbox, JSON_SETTINGS);
  /** @param {"body_bytes" | "requests_per_second"} name @param {string} label @param {string} placeholder */
  const limit = (name, label, placeholder) =>
    field({ name, label, placeholder, pointer: `/limits/${name}`, value: inbox.limits?.[name] });
  return [
    field({ name: "public_url", label: "Public URL", value: inbox.public_url, hint: "For senders that sign the URL." }),
    field({ name: "headers", label: "Stored headers", value: inbox.headers?.join(", ") }),
    field({
      name: "raw",
      type: "checkbox",
      label: "Store the exact bytes and the signature instead of JSON",
      value: inbox.raw,
    }),
    h(
      "div",
      { class: "columns" },
      limit("requests_per_second", "Requests per second", "No limit"),
      limit("body_bytes", "Maximum body size", "Example: 256KiB"),
    ),
    field({
      name: "more",
      type: "textarea",
      label: "More settings",
      value: Object.keys(more).length > 0 ? pretty(more) : "",
      hint: `A JSON object with fields such as ${inbox.name ? "event_type or responses" : "signature or split"}.`,
    }),
  ];
}

/** @param {import("../ui/form.js").Values} values */
function editableSettings(values) {
  let more;
  try {
    more = parse(values.more.trim() || "{}");
  } catch {
    more = null;
  }
  if (!isObject(more)) throw new FieldError("more", "Enter a JSON object.");
  const limits = {
    requests_per_second: integerFrom(values, "requests_per_second") ?? undefined,
    body_bytes: values.body_bytes.trim() || undefined,
  };
  return {
    public_url: values.public_url.trim() || undefined,
    headers: values.headers.match(/[^\s,]+/g) ?? undefined,
    raw: values.raw ? true : undefined,
    limits: Object.values(limits).some(limit => limit !== undefined) ? limits : undefined,
    ...more,
  };
}

/** @param {Inbox} inbox @param {string} etag @param {() => unknown} done */
function editInbox(inbox, etag, done) {
  const before = pick(inbox, ["public_url", "headers", "raw", "limits", ...JSON_SETTINGS]);
  formDialog({
    title: `Edit ${inbox.name}`,
    submitLabel: "Save",
    body: [h("p", { class: "muted" }, "The stream, sender and record key cannot be changed."), editableFields(inbox)],
    request: values => ({
      method: "PATCH",
      path: pathOf(inbox.name),
      headers: { "If-Match": etag },
      body: mergePatch(before, editableSettings(values)),
    }),
    done,
  });
}

function createInbox() {
  formDialog({
    title: "Create an inbox",
    submitLabel: "Create",
    body: showSections(
      h(
        "div",
        { class: "stack" },
        nameField("github"),
        streamField({ name: "stream", label: "Stream", required: true }),
        field({ name: "scheme", label: "Sender", options: SCHEMES }),
        conditional(
          "scheme=hmac",
          field({ name: "header", label: "Signature header", pointer: "/hmac/header" }),
          field({ name: "algorithm", label: "Algorithm", options: ["sha256", "sha512", "sha1"] }),
          field({ name: "encoding", label: "Encoding", options: ["hex", "base64"] }),
          field({ name: "prefix", label: "Prefix", pointer: "/hmac/prefix", placeholder: "sha256=" }),
          field({ name: "timestamp_header", label: "Timestamp header", pointer: "/hmac/timestamp_header" }),
        ),
        secretField(),
        field({ name: "key_pointer", label: "Record key", placeholder: "None, or a JSON pointer such as /user/id" }),
        editableFields({}),
      ),
    ),
    request: values => ({
      method: "PUT",
      path: pathOf(nameFrom(values)),
      headers: { "If-None-Match": "*" },
      body: {
        stream: values.stream.trim(),
        scheme: values.scheme,
        ...(values.secret && { secret: values.secret }),
        ...(values.key_pointer && { key_pointer: values.key_pointer }),
        ...editableSettings(values),
        ...(values.scheme === "hmac" && {
          hmac: {
            header: values.header,
            algorithm: values.algorithm,
            encoding: values.encoding,
            prefix: values.prefix,
            ...(values.timestamp_header && { timestamp_header: values.timestamp_header }),
          },
        }),
      },
    }),
    done(inbox) {
      showGeneratedSecret(inbox);
      navigate(href("inboxes", inbox.name));
    },
  });
}

/** @param {Inbox} inbox @param {() => unknown} refresh */
function rotateSecret({ name }, refresh) {
  formDialog({
    title: `Rotate the secret of ${name}`,
    submitLabel: "Rotate",
    body: [
      secretField(),
      field({
        name: "expire_after",
        label: "The current secret stays valid",
        value: "24h",
        options: [
          ["0s", "No, reject it now"],
          ["1h", "For 1 hour"],
          ["24h", "For 24 hours"],
          ["7d", "For 7 days"],
        ],
      }),
    ],
    request: values => ({
      method: "POST",
      path: `${pathOf(name)}/secrets:rotate`,
      body: { expire_after: values.expire_after, ...(values.secret && { secret: values.secret }) },
    }),
    async done(inbox) {
      showGeneratedSecret(inbox);
      toast("Rotated the secret.");
      await refresh();
    },
  });
}

/** @param {Inbox} inbox @param {string} etag */
function deleteInbox({ name }, etag) {
  confirmDialog({
    title: "Delete the inbox?",
    submitLabel: "Delete",
    typeToConfirm: name,
    consequences: ["Its URL stops accepting webhooks. The records in the stream are kept."],
    request: () => ({ method: "DELETE", path: pathOf(name), headers: { "If-Match": etag } }),
    done() {
      toast(`Deleted the inbox ${name}.`);
      navigate(href("inboxes"));
    },
  });
}

/** @param {AbortSignal} signal */
function inboxList(signal) {
  const request = () => pageRequest("/v1/inboxes");
  const createButton = () =>
    can("streams:append") && button("Create inbox", createInbox, { kind: "primary", icon: "plus" });
  const list = listView({
    signal,
    label: "Inboxes",
    load: attempt => call(request(), attempt),
    key: (/** @type {Inbox} */ inbox) => inbox.name,
    columns: [
      { title: "Name", cell: ({ name }) => h("a", { class: "clipped", href: href("inboxes", name) }, name) },
      { title: "Sender", cell: senderOf },
      { title: "Stream", grow: true, cell: streamLink },
      { title: "Created", secondary: true, cell: inbox => ago(inbox.created_at) },
    ],
    empty: () =>
      emptyState(
        "No inboxes yet",
        "An inbox verifies webhooks from a service and appends them to a stream.",
        createButton(),
      ),
  });
  return [pageHeader({ title: "Inboxes", actions: [curlButton(request), createButton()] }), list.node];
}

/** @param {string} name @param {AbortSignal} signal */
function activity(name, signal) {
  return view({
    signal,
    load: attempt => call({ path: `${pathOf(name)}/rejections` }, attempt),
    render: ({ accepted, duplicates, rejected, items, missing_nodes: missing }) => [
      missingNodesNotice(missing),
      stats([
        { label: "Stored", value: count(accepted) },
        { label: "Duplicates", value: count(duplicates) },
        { label: "Rejected", value: count(Object.values(rejected).reduce((sum, number) => sum + number, 0)) },
      ]),
      items.length > 0 &&
        table({
          label: "Rejected requests",
          rows: items,
          key: (/** @type {Rejection} */ item) => `${item.time} ${item.request_id}`,
          columns: [
            { title: "Time", cell: item => ago(item.time) },
            { title: "Address", secondary: true, cell: item => item.address },
            { title: "Reason", secondary: true, cell: item => h("code", null, item.reason) },
            { title: "Detail", grow: true, wrap: true, cell: item => item.detail },
          ],
        }),
    ],
  }).node;
}

/** @param {Inbox} inbox */
function settings(inbox) {
  return h(
    "div",
    { class: "card" },
    facts([
      ["Sender", senderOf(inbox)],
      ["Stream", streamLink(inbox)],
      ["Record key", inbox.key_pointer ?? "None"],
      typeof inbox.split === "string" && ["Split array", inbox.split || "The body"],
      ["Stored as", inbox.raw ? "Exact bytes" : "JSON"],
      ["Stored headers", inbox.headers?.join(", ") || "None"],
      ["Requests per second", inbox.limits?.requests_per_second ?? "No limit"],
      ["Maximum body size", inbox.limits?.body_bytes ?? "The server's limit for a record"],
      ["Current secret", ["Set ", ago(inbox.secrets[0].created_at)]],
      inbox.secrets[1] && ["Previous secret", ["Expires ", ago(inbox.secrets[1].expires_at)]],
      ["Created", fullTime(inbox.created_at)],
      creatorFact(inbox),
    ]),
  );
}

/** @param {import("../core/router.js").Route} route */
export default function inboxes(route) {
  const { name, signal } = route;
  if (!name) return inboxList(signal);
  /** @type {() => unknown} */
  const refresh = () => page.refresh();
  const request = { path: pathOf(name) };
  const retain = retained(signal);
  const page = resourcePage({
    route,
    request,
    parent: { title: "Inboxes", href: href("inboxes") },
    /** @returns {import("../core/dom.js").Child} */
    render: (/** @type {Inbox} */ inbox) => [
      neighbours("inbox", inbox),
      problems.notices(),
      section(
        { title: "URL" },
        codeBlock(
          (inbox.public_url ?? location.origin + inbox.path) + (inbox.scheme === "url" ? "?secret=SECRET" : ""),
          "Copy the URL",
        ),
      ),
      section({ title: "Settings" }, settings(inbox)),
      section(
        { title: "Requests since the server started" },
        retain(lifetime => activity(name, lifetime)),
      ),
    ],
    header: (inbox, etag) => ({
      actions: [
        curlButton(request),
        canChange(inbox) && button("Edit", () => editInbox(inbox, etag, refresh)),
        canChange(inbox) && button("Rotate secret", () => rotateSecret(inbox, refresh)),
        (canChange(inbox) || can("streams:manage", inbox.stream)) &&
          actionMenu(button("Delete", () => deleteInbox(inbox, etag), { kind: "danger" })),
      ],
    }),
  });
  const problems = watchProblems({ type: "inbox", name }, signal, page);
  return page.nodes;
}
