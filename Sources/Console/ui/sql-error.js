// Points at the position of an error in SQL text.
import { h } from "../core/dom.js";

const CONTEXT_LENGTH = 60;

/**
 * Returns the message with an excerpt that marks the position, and the index and length of the token there.
 * @param {string} detail The problem's `detail`, whose own plain-text excerpt is removed.
 * @param {number} position In Unicode scalars.
 * @param {string} text
 */
export function locateError(detail, position, text) {
  const index = Array.from(text).slice(0, position).join("").length;
  const lines = text.slice(0, index).split("\n");
  const before = Array.from(lines[lines.length - 1]);
  const rest = text.slice(index).split("\n", 1)[0];
  const token = /^([\p{L}\p{N}_]{1,60}|"[^"]{0,60}"|'[^']{0,60}'|.?)/su.exec(rest)?.[0] ?? "";
  const after = Array.from(rest.slice(token.length));
  const place = `${text.includes("\n") ? `Line ${lines.length}, column` : "Column"} ${before.length + 1}`;
  return {
    index,
    length: token.length,
    message: `${place}: ${detail.replace(/ At position \d+ of (the statement|`\w+`): .*$/s, "")}`,
    excerpt: h(
      "span",
      { class: "sql-excerpt mono" },
      before.length > CONTEXT_LENGTH && "…",
      before.slice(-CONTEXT_LENGTH).join(""),
      h("mark", null, token || " "),
      after.slice(0, CONTEXT_LENGTH).join(""),
      after.length > CONTEXT_LENGTH && "…",
    ),
  };
}
