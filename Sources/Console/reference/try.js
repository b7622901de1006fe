// The form that sends an operation of the API reference to this server.
import { h } from "../core/dom.js";
import { RawJSON } from "../core/json.js";
import { caller } from "../core/session.js";
import { curlButton } from "../ui/copy.js";
import { confirmDialog } from "../ui/dialog.js";
import { FieldError, field, form, showError, valuesOf } from "../ui/form.js";
import { pairsField } from "../ui/pairs.js";
import { exampleText } from "./description.js";
import { responseViewer } from "./response.js";

/** @typedef {import("./description.js").Description} Description */
/** @typedef {import("./description.js").Operation} Operation */
/** @typedef {import("./description.js").Part} Part */
/** @typedef {import("../ui/form.js").Values} Values */

/** The token that the user entered last. It is kept only in memory. */
let lastToken = "";

/** @param {Part} parameter */
const fieldNameOf = parameter => `${parameter.in}:${parameter.name}`;

/**
 * Whether a request can delete, skip or redeliver data, or interrupt clients.
 * @param {import("../core/api.js").Request} request
 */
function needsConfirmation({ method = "GET", path, query }) {
  if (query?.dry_run === "true") return false;
  return (
    ["DELETE", "PATCH"].includes(method) ||
    /:(trim|seek|reset|replay|drain|rotate|pause|ack)$/.test(path) ||
    (method === "PUT" && path.startsWith("/v1/tokens/"))
  );
}

/** @param {Description} api @param {Part} parameter */
function parameterField(api, parameter) {
  const schema = api.follow(parameter.schema);
  const choices = schema.type === "boolean" ? [true, false] : schema.enum;
  return field({
    name: fieldNameOf(parameter),
    label: parameter.in === "header" ? `${parameter.name} (header)` : parameter.name,
    required: parameter.required,
    value: parameter.required ? parameter.example : "",
    placeholder: choices ? undefined : String(schema.default ?? ""),
    options: choices && [["", "Not set"], ...choices.filter((/** @type {unknown} */ one) => one !== "").map(String)],
  });
}

/** @param {Operation} operation */
function bodyFields({ body: { content } }) {
  if (!content) return null;
  const types = Object.keys(content);
  const exampleFor = (/** @type {string} */ type) => exampleText(content[type], type.endsWith("ndjson") ? 0 : 2) ?? "";
  let example = exampleFor(types[0]);
  const editor = field({
    name: "body",
    label: "Body",
    type: "textarea",
    value: example,
    attributes: { rows: Math.min(12, example.split("\n").length + 2) },
  });
  const textarea = /** @type {HTMLTextAreaElement} */ (editor.querySelector("textarea"));
  /** @param {{currentTarget: HTMLSelectElement}} event */
  const onchange = ({ currentTarget: select }) => {
    if (textarea.value === example) textarea.value = example = exampleFor(select.value);
  };
  return [field({ name: "type", label: "Content type", options: types, attributes: { onchange } }), editor];
}

/**
 * @param {Operation} operation
 * @param {Values} values
 * @param {Record<string, string>} otherHeaders
 * @returns {import("../core/api.js").Request}
 */
function requestFrom({ method, path, parameters }, values, otherHeaders) {
  /** @param {string} place @returns {Record<string, string>} */
  const valuesIn = place =>
    Object.fromEntries(
      parameters
        .filter(one => one.in === place && values[fieldNameOf(one)])
        .map(one => [one.name, values[fieldNameOf(one)]]),
    );
  const filled = path.replace(/\{(\w+)\}/g, (_, name) => {
    const value = values[`path:${name}`].trim();
    // The browser would resolve these to the path of another operation.
    if (["", ".", ".."].includes(value)) throw new FieldError(`path:${name}`, `Enter the ${name}.`);
    return encodeURIComponent(value);
  });
  const hasBody = Boolean(values.body);
  const headers = {
    ...(hasBody && {
      "Content-Type": values.type.replace("*/*", "application/octet-stream").replace("text/*", "text/plain"),
    }),
    ...(values.accept && { Accept: values.accept }),
    ...valuesIn("header"),
    ...otherHeaders,
  };
  return {
    method,
    path: filled,
    query: valuesIn("query"),
    headers,
    body: hasBody ? new RawJSON(values.body.replace(/\r\n/g, "\n")) : undefined,
  };
}

/** @param {Description} api @param {Operation} operation */
export function tryPanel(api, operation) {
  const viewer = responseViewer();
  const headers = pairsField({ title: "Other headers", noun: "header", pointer: "/headers" });
  // A header such as Record-Header-NAME has no fixed name, so it goes in the list of other headers.
  const parameters = operation.parameters.filter(one => !one.name.endsWith("-NAME"));
  const optional = parameters.filter(one => !one.required);
  const offered = [
    ...new Set(
      operation.responses
        .filter(([code]) => code.startsWith("2"))
        .flatMap(([, response]) => Object.keys(response.content ?? {})),
    ),
  ];
  const tokenField = field({
    name: "token",
    label: "Token",
    type: "password",
    attributes: { autocomplete: "new-password" },
    hint: caller.name
      ? `If empty, the request uses your console session as ${caller.name}.`
      : caller.authentication
        ? "This server requires a token. It is not stored."
        : "Authentication is off, so no token is needed.",
  });
  /** @type {HTMLInputElement} */ (tokenField.querySelector("input")).value = lastToken;
  const needsToken = caller.authentication && !caller.name;

  /** @type {HTMLFormElement} */
  const element = form({
    submitLabel: "Send",
    body: [
      h(
        "div",
        { class: "columns" },
        parameters.filter(one => one.required).map(one => parameterField(api, one)),
      ),
      bodyFields(operation),
      needsToken && tokenField,
      h(
        "details",
        null,
        h("summary", null, optional.length ? "Optional parameters and headers" : "Headers"),
        h(
          "div",
          { class: "stack" },
          h(
            "div",
            { class: "columns" },
            optional.map(one => parameterField(api, one)),
            offered.length > 1 &&
              field({ name: "accept", label: "Accept (header)", options: [["", "Not set"], ...offered] }),
          ),
          headers.node,
          !needsToken && tokenField,
        ),
      ),
    ],
    actions: curlButton(() => {
      showError(element, null);
      try {
        return requestFrom(operation, valuesOf(element), headers.read());
      } catch (error) {
        showError(element, error);
        return null;
      }
    }),
    submit(values) {
      const request = requestFrom(operation, values, headers.read());
      lastToken = values.token.trim();
      if (!needsConfirmation(request)) return viewer.send(request, lastToken);
      return confirmDialog({
        title: `${operation.definition.summary}?`,
        submitLabel: "Send",
        submit: async () => viewer.send(request, lastToken),
        consequences: [
          ["This sends ", h("code", null, `${request.method} ${request.path}`), ` to ${location.host}.`],
          "The request changes real data, and may be impossible to undo.",
        ],
      });
    },
  });
  const node = h("div", { class: "try" }, element, viewer.node);
  return {
    node,
    close() {
      viewer.stop();
      node.remove();
    },
  };
}
