// Shows a secret that the server returns only once.
import { h } from "../core/dom.js";
import { button, notice } from "./basics.js";
import { codeBlock } from "./copy.js";
import { dialog } from "./dialog.js";

/**
 * The dialog stays open through navigation and the end of the session, which the new secret itself can cause.
 * @param {string} title
 * @param {string} secret
 * @param {import("../core/dom.js").Child} usage
 */
export function showSecret(title, secret, usage) {
  const element = dialog(
    { title },
    notice("warn", "Copy this secret now. It cannot be shown again."),
    codeBlock(secret, "Copy the secret"),
    h("p", { class: "muted" }, usage),
    h(
      "div",
      { class: "form-actions" },
      button("Done", () => element.close(), { kind: "primary" }),
    ),
  );
  element.classList.add("persistent");
}
