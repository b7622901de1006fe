// Parses the subset of YAML 1.2 in which openapi.yaml is written.

const KEY = /^("(?:[^"\\]|\\.)*"|[^\s"'#&*[\]{},|>-][^:]*(?::\S[^:]*)*):(?: +(.*)|)$/;
const WORDS = new Map([
  ["true", true],
  ["false", false],
  ["null", null],
]);

/** @param {string} text */
const scalar = text => (WORDS.has(text) ? WORDS.get(text) : /^-?\d+(\.\d+)?$/.test(text) ? Number(text) : text);
/** @param {string} line */
const indentOf = line => line.length - line.trimStart().length;

/**
 * Parses a quoted string, a bracketed collection, or a plain scalar inside such a collection.
 * @param {string} text
 * @param {number} start
 * @param {(reason: string) => never} fail
 * @returns {[any, number]} The value and the index after it.
 */
function flow(text, start, fail) {
  const skipSpaces = (/** @type {number} */ from) => {
    while (text[from] === " ") from++;
    return from;
  };
  let index = skipSpaces(start);
  if (text[index] === '"') {
    const [quoted] = /^"(?:[^"\\]|\\.)*"/.exec(text.slice(index)) ?? fail("unterminated string");
    return [JSON.parse(quoted), index + quoted.length];
  }
  if (text[index] === "'") {
    const [quoted] = /^'(?:[^']|'')*'/.exec(text.slice(index)) ?? fail("unterminated string");
    return [quoted.slice(1, -1).replaceAll("''", "'"), index + quoted.length];
  }
  if (text[index] !== "[" && text[index] !== "{") {
    const [word] = /^(?:[^,:\]}]|:(?=\S))+/.exec(text.slice(index)) ?? fail("expected a value");
    return [scalar(word.trim()), index + word.length];
  }
  const isList = text[index] === "[";
  const close = isList ? "]" : "}";
  /** @type {any} */
  const collection = isList ? [] : {};
  for (
    index = skipSpaces(index + 1);
    text[index] !== close;
    index = skipSpaces(text[index] === "," ? index + 1 : index)
  ) {
    if (index >= text.length) fail(`missing ${close}`);
    const [item, end] = flow(text, index, fail);
    index = skipSpaces(end);
    if (isList) collection.push(item);
    else if (text[index] === ":") [collection[item], index] = flow(text, index + 1, fail);
    else fail("expected a colon");
    index = skipSpaces(index);
    if (text[index] !== "," && text[index] !== close) fail(`expected a comma or ${close}`);
  }
  return [collection, index + 1];
}

/**
 * @param {string} text
 * @returns {any}
 * @throws {SyntaxError} If the text uses a feature outside the subset.
 */
export function parseYAML(text) {
  const lines = text.split("\n");
  const anchors = new Map();
  let position = 0;
  const line = () => lines[position] ?? "";
  const isAtEnd = () => position >= lines.length;
  /** @type {(reason: string) => never} */
  const fail = reason => {
    throw new SyntaxError(`line ${position + 1}: ${reason}`);
  };

  function skipBlankLines() {
    while (!isAtEnd() && /^\s*(#.*)?$/.test(line())) position++;
  }

  /**
   * Parses the block that is indented below a key or a dash.
   * @param {number} indent
   * @returns {any}
   */
  function block(indent) {
    skipBlankLines();
    const own = indentOf(line());
    if (isAtEnd() || own <= indent) return null;
    const rest = line().slice(own);
    return /^-( |$)/.test(rest) ? sequence(own) : KEY.test(rest) ? mapping(own) : value(rest, indent);
  }

  /** @param {number} indent */
  function mapping(indent) {
    /** @type {Record<string, any>} */
    const map = {};
    for (skipBlankLines(); !isAtEnd() && indentOf(line()) === indent; skipBlankLines()) {
      const [, key = "", rest = ""] = KEY.exec(line().slice(indent)) ?? fail("expected a key");
      map[key[0] === '"' ? JSON.parse(key) : key] = value(rest, indent);
    }
    const { "<<": merged, ...own } = map;
    return { ...merged, ...own };
  }

  /** @param {number} indent */
  function sequence(indent) {
    const items = [];
    for (skipBlankLines(); !isAtEnd() && indentOf(line()) === indent; skipBlankLines()) {
      const rest = line().slice(indent + 2);
      const startsMapping = /^[\w$-]+:( |$)/.test(rest);
      if (startsMapping) lines[position] = " ".repeat(indent + 2) + rest;
      items.push(startsMapping ? mapping(indent + 2) : value(rest, indent));
    }
    return items;
  }

  /**
   * Parses the value that starts with `rest`, after a key or a dash.
   * @param {string} rest
   * @param {number} indent
   * @returns {any}
   */
  function value(rest, indent) {
    const anchor = /^&(\w+) ?/.exec(rest);
    if (anchor) {
      const anchored = value(rest.slice(anchor[0].length), indent);
      anchors.set(anchor[1], anchored);
      return anchored;
    }
    position++;
    if (/^(#.*)?$/.test(rest)) return block(indent);
    if (rest[0] === "*") return anchors.has(rest.slice(1)) ? anchors.get(rest.slice(1)) : fail(`unknown alias ${rest}`);
    if (/^[|>]-?$/.test(rest)) return literal(rest, indent);
    // Any other value can continue on lines that are indented further.
    let joined = rest;
    for (; line().trim() && indentOf(line()) > indent; position++) joined += ` ${line().trim()}`;
    if (!/^["'{[]/.test(joined)) return scalar(joined.replace(/ #.*/, "").trim());
    const [parsed, end] = flow(joined, 0, fail);
    return /^\s*(#.*)?$/.test(joined.slice(end)) ? parsed : fail("unexpected text after the value");
  }

  /**
   * Parses a block scalar.
   * @param {string} header `|` or `>`, optionally followed by `-`.
   * @param {number} indent
   */
  function literal(header, indent) {
    const body = [];
    for (; !isAtEnd() && (!line().trim() || indentOf(line()) > indent); position++) body.push(line());
    const margin = Math.min(...body.filter(one => one.trim()).map(indentOf));
    const content = body
      .map(one => one.slice(margin))
      .join("\n")
      .trimEnd();
    return (header[0] === ">" ? content.replace(/([^\n])\n(?=[^\n])/g, "$1 ") : content) + (header[1] ? "" : "\n");
  }

  return block(-1);
}
