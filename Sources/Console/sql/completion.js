// Suggests the streams, fields, functions and keywords that continue the word at the cursor.
import { can } from "../core/session.js";
import { FUNCTIONS, KEYWORDS, RECORD_COLUMNS, identifier, streamsIn } from "./language.js";

const SUGGESTIONS_MAX = 12;
const STREAMS_SAMPLED_MAX = 5;
/** Longer than any name, and short enough to search at each keystroke. */
const CONTEXT_LENGTH = 400;

/**
 * Returns the suggestions, and the text before the cursor that they replace. A failed lookup suggests nothing, because
 * an unfinished statement often names a stream that does not exist.
 * @param {import("./schema.js").Schema} schema
 * @param {string} sql
 * @param {number} cursor
 * @param {string} quoted The text from the opening quote to the cursor, if the cursor is in a quoted name.
 */
export async function suggest(schema, sql, cursor, quoted) {
  const before = sql.slice(Math.max(0, cursor - CONTEXT_LENGTH), cursor);
  const stream = /\b(?:from|join)\s+("?[\w.~-]*)$/i.exec(before)?.[1];
  const typed = stream ?? (quoted || (/[\p{L}\p{N}_]*$/u.exec(before)?.[0] ?? ""));
  const start = typed.replace(/^"/, "");
  /** @param {string} name @param {string} kind */
  const item = (name, kind, text = identifier(name)) => ({ name, kind, text });
  if (stream !== undefined) {
    const names = can("streams:read") ? await schema.streams(start).catch(() => []) : [];
    names.sort((a, b) => Number(b.startsWith(start)) - Number(a.startsWith(start)));
    return { typed, items: names.slice(0, SUGGESTIONS_MAX).map(name => item(name, "stream")) };
  }
  const sampled = streamsIn(sql).filter(name => can("streams:read", name)).slice(0, STREAMS_SAMPLED_MAX);
  const fields = new Map((await Promise.all(sampled.map(name => schema.fields(name).catch(() => [])))).flat());
  const items = [
    ...Array.from(fields, ([name, type]) => item(name, type)),
    ...RECORD_COLUMNS.map(name => item(name, "column")),
    ...(quoted ? [] : KEYWORDS.map(name => item(name, "keyword", name))),
    ...(quoted ? [] : FUNCTIONS.map(name => item(name, "function", `${name}(`))),
  ].filter(({ name }) => name.toLowerCase().startsWith(start.toLowerCase()));
  return { typed, items: items.slice(0, SUGGESTIONS_MAX) };
}
