// Parses and writes JSON without changing numbers or record values.

/** JSON text that is kept exactly as it was written. */
export class RawJSON {
  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }

  toString() {
    return this.text;
  }
}

/**
 * Returns a function that yields the next token of valid JSON text on each call, and "" at the end.
 * @param {string} text
 */
export function tokenizer(text) {
  const pattern = /\s*([{}[\]:,"]|[^\s{}[\]:,"]+)/y;
  const position = { start: 0, end: 0 };
  const next = () => {
    pattern.lastIndex = position.end;
    const token = pattern.exec(text)?.[1];
    if (!token) return "";
    position.start = pattern.lastIndex - token.length;
    position.end = pattern.lastIndex;
    if (token !== '"') return token;
    // A regular expression would overflow its stack on a very long string.
    while (position.end < text.length && text[position.end] !== '"')
      position.end += text[position.end] === "\\" ? 2 : 1;
    position.end += 1;
    return text.slice(position.start, position.end);
  };
  return { next, position };
}

/**
 * Like `JSON.parse`, with two differences. A number whose value JavaScript cannot hold, such as
 * 12345678901234567890, becomes a `RawJSON`. So does the `value` of a record, which preserves its key order and
 * duplicate keys too.
 * @param {string} text
 * @returns {any}
 * @throws {SyntaxError}
 */
export function parse(text) {
  JSON.parse(text); // Validates the text, so that the code below can trust it.
  const { next, position } = tokenizer(text);

  /** @param {string} token */
  function raw(token) {
    const start = position.start;
    for (let depth = 0; ; token = next()) {
      if (token === "{" || token === "[") depth += 1;
      if (token === "}" || token === "]") depth -= 1;
      if (depth === 0) return new RawJSON(text.slice(start, position.end));
    }
  }

  /** @param {string} token @returns {any} */
  function value(token) {
    if (token === "[") {
      const items = [];
      while ((token = next()) !== "]") if (token !== ",") items.push(value(token));
      return items;
    }
    if (token === "{") {
      /** @type {Record<string, unknown>} */
      const object = {};
      while ((token = next()) !== "}") {
        if (token === ",") continue;
        const name = JSON.parse(token);
        next();
        const isRecordValue = name === "value" && typeof object.shard === "number" && "offset" in object;
        // Assignment would treat the name `__proto__` specially.
        Object.defineProperty(object, name, {
          value: isRecordValue ? raw(next()) : value(next()),
          enumerable: true,
          writable: true,
          configurable: true,
        });
      }
      return object;
    }
    const plain = JSON.parse(token);
    // A double holds any 15 significant digits, so `1.50` and `2.0` stay numbers.
    const isExact =
      typeof plain !== "number" ||
      String(plain) === token ||
      (Math.abs(plain) < 1e15 && plain !== 0 && token.replace(/e.*|\D/gi, "").length <= 15) ||
      /^0(\.0+)?$/.test(token);
    return isExact ? plain : new RawJSON(token);
  }

  return value(next());
}

/**
 * Like `JSON.stringify`, but writes `RawJSON` and `bigint` values exactly.
 * @param {unknown} value
 * @returns {string}
 */
export function stringify(value) {
  if (value instanceof RawJSON || typeof value === "bigint") return String(value);
  if (Array.isArray(value)) return `[${value.map(stringify).join(",")}]`;
  if (value === null || typeof value !== "object") return JSON.stringify(value ?? null);
  const members = Object.entries(value).filter(([, member]) => member !== undefined);
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${stringify(member)}`).join(",")}}`;
}

/** Deeper levels are not indented further, so that the output grows no faster than the input. */
const INDENT_LEVELS_MAX = 24;

/**
 * Yields the tokens of valid JSON text, and the white space that formats them.
 * @param {string} text
 * @returns {Generator<{kind: "key" | "string" | "literal" | "syntax", text: string}>}
 */
export function* formatted(text) {
  const { next } = tokenizer(text);
  let depth = 0;
  const lineBreak = () => "\n" + "  ".repeat(Math.min(depth, INDENT_LEVELS_MAX));
  for (
    let previous = "", token = next(), following = next();
    token;
    [previous, token, following] = [token, following, next()]
  ) {
    if (token === "{" || token === "[") {
      depth += 1;
      yield { kind: "syntax", text: following === "}" || following === "]" ? token : token + lineBreak() };
    } else if (token === "}" || token === "]") {
      depth -= 1;
      yield { kind: "syntax", text: previous === "{" || previous === "[" ? token : lineBreak() + token };
    } else if (token === "," || token === ":") {
      yield { kind: "syntax", text: token === "," ? token + lineBreak() : ": " };
    } else {
      yield { kind: following === ":" ? "key" : token[0] === '"' ? "string" : "literal", text: token };
    }
  }
}

/**
 * Returns indented JSON text for a value or a `RawJSON`.
 * @param {unknown} value
 */
export function pretty(value) {
  return Array.from(formatted(stringify(value)), token => token.text).join("");
}
