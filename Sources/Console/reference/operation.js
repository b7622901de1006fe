// Renders one operation of the API reference.
import { curl } from "../core/curl.js";
import { h } from "../core/dom.js";
import { RawJSON } from "../core/json.js";
import { badge, button } from "../ui/basics.js";
import { codeBlock } from "../ui/copy.js";
import { exampleText } from "./description.js";
import { fieldRow, fieldTables } from "./fields.js";
import { tryPanel } from "./try.js";

/** @typedef {import("./description.js").Description} Description */
/** @typedef {import("./description.js").Operation} Operation */

/** @type {Record<string, string>} */
const LOCATIONS = { path: "path parameter", query: "query parameter", header: "header", cookie: "cookie" };
/** @type {Record<string, import("../ui/basics.js").Tone>} */
const METHOD_TONES = { GET: "info", POST: "good", PUT: "good", PATCH: "warn", DELETE: "bad" };

/** @param {Operation} operation */
function exampleCommand({ method, path, parameters, body }) {
  const filled = path.replace(
    /\{(\w+)\}/g,
    (_, name) => parameters.find(one => one.in === "path" && one.name === name)?.example ?? name,
  );
  const [type, media] = Object.entries(body.content ?? {}).find(([, one]) => exampleText(one) !== undefined) ?? [];
  return curl({
    method,
    path: filled,
    ...(type && { headers: { "Content-Type": type }, body: new RawJSON(exampleText(media)) }),
  });
}

/** @param {Description} api @param {Operation} operation */
function responseRows(api, { responses }) {
  return responses.map(([code, { description, content = {} }]) =>
    h(
      "tr",
      null,
      h("td", null, code),
      h(
        "td",
        null,
        api.prose(description),
        Object.entries(content).map(([type, media]) =>
          h(
            "details",
            null,
            h("summary", null, type),
            fieldTables(api, media.schema),
            exampleText(media) && h("pre", null, exampleText(media, 2)),
          ),
        ),
      ),
    ),
  );
}

/** @param {Description} api @param {Operation} operation */
export function operationArticle(api, operation) {
  const { id, method, path, definition, parameters, body } = operation;
  const scopes = (definition.security ?? []).flatMap((/** @type {{token: string[]}} */ option) => option.token);
  const command = codeBlock(exampleCommand(operation), "Copy the example");
  /** @type {ReturnType<typeof tryPanel> | null} */
  let panel = null;
  const toggle = button(
    "Try it",
    () => {
      panel?.close();
      panel = panel ? null : tryPanel(api, operation);
      if (panel) command.after(panel.node);
      command.hidden = panel !== null;
      toggle.setAttribute("aria-expanded", String(panel !== null));
      panel?.node.querySelector(/** @type {"input"} */ ("input, textarea, [type=submit]"))?.focus();
    },
    { small: true, icon: "play" },
  );
  toggle.setAttribute("aria-expanded", "false");
  return h(
    "article",
    { id, class: "card" },
    h("div", { class: "toolbar" }, h("h3", null, definition.summary), toggle),
    h("div", { class: "path" }, badge(method, METHOD_TONES[method]), " ", path),
    api.prose(definition.description),
    scopes.length > 0 &&
      h(
        "p",
        { class: "muted" },
        "Scope: ",
        scopes.map((/** @type {string} */ scope, /** @type {number} */ index) => [
          index > 0 && " or ",
          h("code", null, scope),
        ]),
      ),
    command,
    parameters.length > 0 && [
      h("h4", null, "Parameters"),
      h(
        "table",
        { class: "fields" },
        parameters.map(one =>
          fieldRow(api, {
            name: one.name,
            required: one.required,
            location: LOCATIONS[one.in],
            schema: one.schema,
            description: one.description,
          }),
        ),
      ),
    ],
    body.content && [
      h("h4", null, "Request body"),
      api.prose(body.description),
      h(
        "table",
        { class: "fields" },
        Object.entries(body.content).map(([type, { schema }]) =>
          fieldRow(api, {
            name: type,
            schema,
            description: api.follow(schema).description,
            nested: fieldTables(api, schema),
            open: true,
          }),
        ),
      ),
    ],
    h("h4", null, "Responses"),
    h("table", { class: "fields" }, responseRows(api, operation)),
  );
}
