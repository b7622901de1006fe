// Renders the Markdown of the API description: code, bold, links, paragraphs and lists. Everything else stays text.
import { h } from "../core/dom.js";

/**
 * A link must be an http(s) URL, or a `#/…` pointer for which `anchorOf` returns an element ID. For any other target,
 * only the label is shown.
 * @param {string | undefined} text
 * @param {(pointer: string) => string | undefined} anchorOf
 */
export function markdown(text, anchorOf) {
  /** @param {string} markup `label](target` */
  function link(markup) {
    const [label, target] = markup.split("](");
    if (/^https?:\/\//.test(target)) return h("a", { href: target, rel: "noreferrer" }, inline(label));
    const anchor = target.startsWith("#/") && anchorOf(target);
    return anchor ? h("a", { href: `#${anchor}` }, inline(label)) : inline(label);
  }

  /** @param {string} part @returns {import("../core/dom.js").Child} */
  function inline(part) {
    // `split` puts the captured markup at the odd indexes.
    return part.split(/(`[^`]+`|\*\*[^*]+\*\*|\[[^[\]]+\]\([^\s()]+\))/).map((piece, index) => {
      if (index % 2 === 0) return piece;
      if (piece[0] === "`") return h("code", null, piece.slice(1, -1));
      return piece[0] === "*" ? h("strong", null, piece.slice(2, -2)) : link(piece.slice(1, -1));
    });
  }

  return (text ?? "")
    .trim()
    .split(/\n\s*\n/)
    .map(block => {
      const [paragraph, ...items] = block.split(/^- /m);
      return [
        paragraph && h("p", null, inline(paragraph)),
        items.length > 0 &&
          h(
            "ul",
            null,
            items.map(item => h("li", null, inline(item))),
          ),
      ];
    });
}
