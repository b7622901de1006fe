// The refresh interval of a view, and the offer to use one for a statement that cannot be maintained incrementally.
import { ApiError } from "../core/api.js";
import { h, replace } from "../core/dom.js";
import { button, notice } from "../ui/basics.js";
import { field } from "../ui/form.js";

const SUGGESTED_INTERVAL = "10s";

/** @param {string} [value] */
export function refreshField(value) {
  return field({
    name: "refresh",
    label: "Refresh interval",
    value,
    placeholder: "None: update incrementally",
    hint: "Runs the whole statement again when needed, at most this often. This works for any SELECT.",
  });
}

/**
 * Returns a node for a form with a `refreshField`. The node shows the offer after an error that calls for it.
 * @param {string} submitLabel
 */
export function refreshOffer(submitLabel) {
  const node = h("div", { role: "status", hidden: true });
  const withdraw = () => {
    node.hidden = true;
    replace(node);
  };

  /** @param {unknown} error */
  function consider(error) {
    withdraw();
    const form = node.closest("form");
    const control = form?.querySelector(/** @type {"input"} */ ("[name=refresh]"));
    if (!form || !control || control.value.trim()) return;
    if (!(error instanceof ApiError && error.problem.clause && error.message.includes("`refresh`"))) return;
    const choice = field({
      name: "offered_refresh",
      label: "Run it again at most every",
      options: ["1s", SUGGESTED_INTERVAL, "1m", "10m", "1h"],
      value: SUGGESTED_INTERVAL,
    });
    const accept = () => {
      control.value = choice.querySelector("select")?.value ?? SUGGESTED_INTERVAL;
      // The interval stays visible if the request fails for another reason.
      control.closest("details")?.setAttribute("open", "");
      withdraw();
      form.requestSubmit();
    };
    const content = h(
      "div",
      { class: "stack" },
      h("p", null, "This statement cannot be updated incrementally, but it can be a view with a refresh interval."),
      choice,
      h("div", null, button(`${submitLabel} with refresh`, accept, { kind: "primary" })),
    );
    replace(node, notice("info", content));
    node.hidden = false;
    node.scrollIntoView({ block: "nearest" });
    form.querySelector("[name=sql]")?.addEventListener("input", withdraw, { once: true });
  }

  return {
    node,
    consider,
    /** @param {Promise<any>} response Is awaited, and its error is considered. */
    async watch(response) {
      withdraw();
      try {
        return await response;
      } catch (error) {
        consider(error);
        throw error;
      }
    },
  };
}
