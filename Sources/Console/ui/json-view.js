// Shows JSON and plain text exactly as they were written. Long content is shortened until the user asks for all of it.
import { h, replace, stateful } from "../core/dom.js";
import { count } from "../core/format.js";
import { formatted, stringify, tokenizer } from "../core/json.js";
import { button } from "./basics.js";

/** The number of characters that are shown at first. Each click on "Show more" multiplies it by eight. */
const PREVIEW_LENGTH = 20_000;

/**
 * Cuts text without splitting a surrogate pair.
 * @param {string} text
 * @param {number} length
 */
export function cut(text, length) {
  return text.length <= length ? text : text.slice(0, length).replace(/[\ud800-\udbff]$/, "");
}

/**
 * @param {string} source
 * @param {string} label
 * @param {(length: number) => {children: import("../core/dom.js").Child, isComplete: boolean}} render
 */
function expandable(source, label, render) {
  const text = h("pre", { tabindex: 0, role: "group", "aria-label": label });
  const footer = h("div", { class: "row" });
  /** @param {number} length */
  function show(length) {
    const { children, isComplete } = render(length);
    replace(text, children);
    replace(
      footer,
      !isComplete && [
        h("span", { class: "muted" }, `Shortened. The whole text has ${count(source.length)} characters.`),
        button(
          "Show more",
          () => {
            show(length * 8);
            text.focus();
          },
          { small: true },
        ),
      ],
    );
  }
  show(PREVIEW_LENGTH);
  let hash = 0;
  for (let index = 0; index < source.length; index += 1) hash = (Math.imul(hash, 31) + source.charCodeAt(index)) | 0;
  return stateful(`${label} ${source.length} ${hash}`, h("div", { class: "viewer" }, text, footer));
}

/**
 * Indented, highlighted JSON.
 * @param {unknown} value Any parsed value, or a `RawJSON`.
 */
export function jsonView(value, label = "JSON") {
  const source = stringify(value);
  return expandable(source, label, length => {
    const children = [];
    let plain = "";
    let used = 0;
    for (const token of formatted(source)) {
      const text = cut(token.text, length - used);
      // An element for each token is too slow for a large value, so only its start is highlighted.
      if (used >= PREVIEW_LENGTH) plain += text;
      else children.push(token.kind === "syntax" ? text : h("span", { class: `json-${token.kind}` }, text));
      used += token.text.length;
      if (used > length) break;
    }
    return { children: [children, plain], isComplete: used <= length };
  });
}

/** @param {string} text */
export function textView(text, label = "Text") {
  return expandable(text, label, length => ({ children: cut(text, length), isComplete: text.length <= length }));
}

/**
 * The highlighted start of JSON text, with its original white space.
 * @param {string} json
 * @param {number} length
 */
export function jsonLine(json, length) {
  const text = cut(json, length);
  const { next, position } = tokenizer(text);
  const children = [];
  let end = 0;
  for (let token = next(); token; token = next()) {
    if ("{}[]:,".includes(token)) continue;
    const kind = token[0] !== '"' ? "literal" : /^\s*:/.test(text.slice(position.end)) ? "key" : "string";
    children.push(text.slice(end, position.start), h("bdi", { class: `json-${kind}` }, token));
    end = position.end;
  }
  return [children, text.slice(end), json.length > length && "…"];
}
