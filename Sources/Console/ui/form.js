// Forms whose fields show the server's validation errors.
import { ApiError } from "../core/api.js";
import { h, replace, stateful, uniqueID } from "../core/dom.js";
import { notice, toast, withCode } from "./basics.js";
import { locateError } from "./sql-error.js";

/** @typedef {import("../core/dom.js").Child} Child */
/** @typedef {Record<string, string>} Values The text of each named control. A checkbox is "on" or absent. */

/** Invalid input that the console detects itself. */
export class FieldError extends Error {
  /** @param {string} fieldName @param {string} message */
  constructor(fieldName, message) {
    super(message);
    this.fieldName = fieldName;
  }
}

/**
 * @typedef {object} FieldOptions
 * @property {Child} label
 * @property {string} name
 * @property {string} [type] An input type, or "textarea". The default is "text", or a select if `options` is set.
 * @property {string | number | boolean | null} [value]
 * @property {(string | [string, string])[]} [options] Values, or pairs of a value and its title.
 * @property {string} [pointer] The JSON pointer of this field in the request. The default is `/NAME`.
 * @property {Child} [hint]
 * @property {string} [placeholder]
 * @property {boolean} [required]
 * @property {import("../core/dom.js").Attributes} [attributes] Further attributes and handlers of the control.
 */

/**
 * A labelled control with room for an error.
 * @param {FieldOptions} options
 */
export function field({
  label,
  name,
  type = "text",
  value,
  options,
  pointer = `/${name}`,
  hint,
  placeholder,
  required,
  attributes,
}) {
  const id = uniqueID();
  const common = {
    id,
    name,
    required,
    placeholder,
    "data-pointer": pointer,
    "aria-describedby": `${id}-error ${id}-hint`,
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    ...attributes,
  };
  let control;
  if (options) {
    control = h(
      "select",
      common,
      options.map(option => {
        const [choice, title] = typeof option === "string" ? [option, option] : option;
        return h("option", { value: choice, selected: choice === String(value) }, title);
      }),
    );
  } else if (type === "checkbox") {
    control = h("input", { ...common, type, checked: Boolean(value) });
  } else {
    control = type === "textarea" ? h("textarea", { rows: 4, ...common }) : h("input", { ...common, type });
    control.defaultValue = String(value ?? "");
  }
  return h(
    "div",
    { class: type === "checkbox" ? "field checkbox" : "field" },
    h("label", { for: id }, label),
    control,
    h("p", { class: "field-error", id: `${id}-error` }),
    h("p", { class: "hint", id: `${id}-hint` }, hint),
  );
}

/** @param {HTMLFormElement} element @returns {Values} */
export function valuesOf(element) {
  return Object.fromEntries([...new FormData(element)].map(([name, value]) => [name, String(value)]));
}

/**
 * Returns the control that an error is about. The longest matching pointer wins.
 * @param {HTMLFormElement} element
 * @param {unknown} error
 */
function controlFor(element, error) {
  const controls = [...element.querySelectorAll(/** @type {"input"} */ ("[data-pointer]"))].filter(
    control => !control.closest("[hidden]"),
  );
  if (error instanceof FieldError) return controls.find(({ name }) => name === error.fieldName);
  if (!(error instanceof ApiError)) return undefined;
  const { pointer, parameter, clause } = error.problem;
  if (typeof pointer !== "string")
    return controls.find(({ name }) => name === (parameter ?? clause ?? ("name" in error.problem ? "name" : null)));
  return controls
    .filter(control => `${pointer}/`.startsWith(`${control.dataset.pointer}/`))
    .sort((a, b) => String(b.dataset.pointer).length - String(a.dataset.pointer).length)[0];
}

/** @param {unknown} error */
function uncertainty(error) {
  return error instanceof ApiError && error.problem.applied === "maybe" && " The request may have taken effect.";
}

/**
 * Shows an error at its field, or else above the buttons. Null clears all errors.
 * @param {HTMLFormElement} element
 * @param {unknown} error
 * @param {Values} [submitted] The text that was sent, if the user may have edited a field since then.
 */
export function showError(element, error, submitted = {}) {
  for (const message of element.querySelectorAll(".field-error, .form-error")) replace(message);
  for (const control of element.querySelectorAll("[aria-invalid]")) control.removeAttribute("aria-invalid");
  if (!error) return;
  const text = error instanceof Error ? error.message : String(error);
  const control = controlFor(element, error);
  const place = control?.closest(".field")?.querySelector(".field-error");
  if (control && place) {
    // Next to its field, a message does not need to start with the field's JSON pointer.
    replace(place, withCode(text.replace(`${control.dataset.pointer}: `, "").replace(/^the /, "The ")));
    if (error instanceof ApiError && error.problem.clause && error.problem.position !== undefined) {
      const sql = submitted[control.name] ?? control.value;
      const { index, message, excerpt } = locateError(text, Number(error.problem.position), sql);
      replace(place, withCode(message), excerpt);
      if (sql === control.value) control.setSelectionRange(index, index);
    }
    control.addEventListener("input", () => showError(element, null), { once: true });
    control.setAttribute("aria-invalid", "true");
    control.closest("details")?.setAttribute("open", "");
    return control.focus();
  }
  const general = element.querySelector(".form-error");
  if (general) replace(general, notice("bad", withCode(text), uncertainty(error)));
  general?.scrollIntoView({ block: "nearest" });
}

/**
 * @typedef {object} FormOptions
 * @property {Child} body
 * @property {string} submitLabel
 * @property {(values: Values, element: HTMLFormElement) => unknown} submit May throw an `ApiError` or a `FieldError`.
 * @property {boolean} [danger]
 * @property {Child} [actions] Further buttons, before the submit button.
 */

/**
 * A form that cannot be submitted again while a submission is pending. If the form is closed meanwhile, a failure
 * appears as a toast.
 * @param {FormOptions} options
 */
export function form({ body, submitLabel, submit, danger, actions }) {
  const submitButton = h(
    "button",
    {
      type: "submit",
      class: danger ? "button danger solid" : "button primary",
      // The second half of a double click may be meant for a button that this form has replaced.
      onclick(/** @type {MouseEvent} */ event) {
        if (event.detail > 1) event.preventDefault();
      },
    },
    submitLabel,
  );
  /** @param {SubmitEvent} event */
  const onsubmit = async event => {
    event.preventDefault();
    if (submitButton.hasAttribute("aria-busy")) return;
    submitButton.setAttribute("aria-busy", "true");
    showError(element, null);
    try {
      await submit(valuesOf(element), element);
    } catch (error) {
      if (element.isConnected) showError(element, error);
      else if (error instanceof Error && error.name !== "AbortError")
        toast([`“${submitLabel}” failed. ${error.message}`, uncertainty(error)], "bad");
    } finally {
      submitButton.removeAttribute("aria-busy");
    }
  };
  /** @type {HTMLFormElement} */
  const element = h(
    "form",
    { class: "form", onsubmit },
    h("div", { class: "form-body" }, body, h("div", { class: "form-error", role: "alert" })),
    h("div", { class: "form-actions" }, actions, submitButton),
  );
  return stateful(uniqueID(), element);
}
