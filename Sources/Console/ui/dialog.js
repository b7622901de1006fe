// Modal dialogs: plain ones, forms that send a request, and confirmations that spell out consequences.
import { ApiError, call, withParameters } from "../core/api.js";
import { h, uniqueID } from "../core/dom.js";
import { button, withCode } from "./basics.js";
import { curlButton } from "./copy.js";
import { FieldError, field, form, showError, valuesOf } from "./form.js";

/** @typedef {import("../core/dom.js").Child} Child */
/** @typedef {import("../core/api.js").Request} Request */
/** @typedef {import("./form.js").Values} Values */
/** @typedef {(request: Request) => Promise<any>} Send */

/**
 * Opens a modal dialog. Closing it returns the focus and removes it.
 * @param {{title: Child, wide?: boolean}} options
 * @param {...Child} children
 */
export function dialog({ title, wide }, ...children) {
  const id = uniqueID();
  /** @type {HTMLDialogElement} */
  const element = h(
    "dialog",
    { class: wide ? "wide" : null, "aria-labelledby": id, onclose: () => element.remove() },
    h("h2", { id }, title),
    h("div", { class: "dialog-body" }, children),
    button(null, () => element.close(), { icon: "close", kind: "quiet", small: true, label: "Close" }),
  );
  document.body.append(element);
  element.showModal();
  return element;
}

/**
 * @typedef {object} FormDialogOptions
 * @property {Child} title
 * @property {Child} [body]
 * @property {string} submitLabel
 * @property {(values: Values) => Request} [request] The request to send, which the user can also copy as curl.
 * @property {(values: Values, element: HTMLFormElement, send: Send) => Promise<any>} [submit] Replaces sending
 *   `request`. A request that may need `force=true` must go through `send`.
 * @property {(result: any, values: Values) => unknown} [done] Runs after a success, once the dialog has closed.
 * @property {boolean} [danger]
 * @property {boolean} [wide]
 */

/**
 * Shows the consequences for which the server has rejected a request, and resolves to whether the user accepts them.
 * @param {ApiError} error
 * @param {string} submitLabel
 * @returns {Promise<boolean>}
 */
function confirmForce(error, submitLabel) {
  return new Promise(resolve => {
    confirmDialog({
      title: "Accept the consequences?",
      submitLabel: `${submitLabel} anyway`,
      consequences: [withCode(error.message)],
      submit: async () => resolve(true),
    }).addEventListener("close", () => resolve(false));
  });
}

/** @type {Send} */
const callWithForce = request => call(withParameters(request, { force: true }));

/**
 * Opens a form in a dialog, which stays open and shows the error if the request fails. If the server requires
 * `force=true`, the dialog asks for confirmation and then submits the same values again with that parameter.
 * @param {FormDialogOptions} options
 */
export function formDialog({ title, body, submitLabel, request, submit, done, danger, wide }) {
  const currentRequest = () => {
    showError(content, null);
    try {
      return request?.(valuesOf(content)) ?? null;
    } catch (error) {
      showError(content, error);
      return null;
    }
  };
  /** @type {HTMLElement} */
  const cancel = button("Cancel", () => element.close());
  /** @type {HTMLFormElement} */
  const content = form({
    body,
    submitLabel,
    danger,
    actions: [request && curlButton(currentRequest), cancel],
    async submit(values) {
      // A request that has been sent cannot be cancelled.
      cancel.setAttribute("disabled", "");
      /** @param {Send} send */
      const attempt = send => (submit ? submit(values, content, send) : request && send(request(values)));
      let result;
      try {
        result = await attempt(call);
      } catch (error) {
        if (!(error instanceof ApiError && error.code === "force_required" && element.open)) throw error;
        if (!(await confirmForce(error, submitLabel))) return;
        result = await attempt(callWithForce);
      } finally {
        cancel.removeAttribute("disabled");
      }
      element.close();
      await done?.(result, values);
    },
  });
  const element = dialog({ title, wide }, content);
  if (document.activeElement?.closest(".form-actions")) cancel.focus();
  return element;
}

/**
 * Asks before an action. With `typeToConfirm`, the user must first type that name.
 * @param {FormDialogOptions & {consequences: Child[], typeToConfirm?: string}} options
 */
export function confirmDialog({ consequences, typeToConfirm, body, submit, request, danger = true, ...options }) {
  return formDialog({
    ...options,
    request,
    danger,
    body: [
      h(
        "ul",
        { class: "consequences" },
        consequences.map(item => item && h("li", null, item)),
      ),
      body,
      typeToConfirm &&
        field({
          label: ["Type ", h("code", null, typeToConfirm), " to confirm"],
          name: "confirmation",
          required: true,
        }),
    ],
    submit(values, element, send) {
      if (typeToConfirm && values.confirmation.trim() !== typeToConfirm)
        throw new FieldError("confirmation", "The name does not match.");
      return submit ? submit(values, element, send) : Promise.resolve(request && send(request(values)));
    },
  });
}
