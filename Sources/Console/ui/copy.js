// Buttons and blocks that copy text, such as a request as a curl command.
import { curl } from "../core/curl.js";
import { h } from "../core/dom.js";
import { button } from "./basics.js";

/** @typedef {import("../core/api.js").Request} Request */

/**
 * The Clipboard API exists only over TLS and on localhost.
 * @param {string} text
 * @param {Element} source
 */
async function writeClipboard(text, source) {
  if (
    await navigator.clipboard?.writeText(text).then(
      () => true,
      () => false,
    )
  )
    return;
  /** @param {ClipboardEvent} event */
  const oncopy = event => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  source.ownerDocument.addEventListener("copy", oncopy);
  const isCopied = document.execCommand("copy");
  source.ownerDocument.removeEventListener("copy", oncopy);
  if (!isCopied) throw new Error("The browser did not allow access to the clipboard.");
}

/**
 * @param {import("../core/dom.js").Child} title
 * @param {string | (() => string | null)} text A function may return null to copy nothing.
 * @param {import("./basics.js").ButtonOptions} [options]
 */
export function copyButton(title, text, options) {
  return button(
    title,
    async event => {
      const element = /** @type {HTMLElement} */ (event.currentTarget);
      const value = typeof text === "string" ? text : text();
      if (value === null) return;
      await writeClipboard(value, element);
      // The message is inside the button, because a modal dialog would cover a toast.
      const message = h("span", { class: "copied", "data-transient": true, role: "status" });
      element.append(message);
      requestAnimationFrame(() => message.append("Copied"));
      setTimeout(() => message.remove(), 1500);
    },
    { icon: "copy", ...options },
  );
}

/** @param {Request | (() => Request | null)} request @param {import("./basics.js").ButtonOptions} [options] */
export function curlButton(request, options) {
  const element = copyButton(
    h("span", { class: "curl-title" }, "Copy as curl"),
    () => {
      const current = typeof request === "function" ? request() : request;
      return current && curl(current);
    },
    { icon: "terminal", kind: "quiet", ...options },
  );
  element.classList.add("curl");
  return element;
}

/**
 * A command or secret with a button that copies it.
 * @param {string} text
 */
export function codeBlock(text, label = "Copy") {
  return h(
    "div",
    { class: "code-block" },
    h("pre", null, text),
    copyButton("", text, { small: true, kind: "quiet", label }),
  );
}
