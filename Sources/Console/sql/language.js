// The words of Millrace's SQL, and the tokenizer that highlights them.

const words = (/** @type {string} */ text) => text.split(/\s+/);

export const KEYWORDS = words(`SELECT FROM WHERE GROUP BY ORDER HAVING LIMIT OFFSET AS AND OR NOT IN IS NULL TRUE FALSE
  LIKE GLOB REGEXP ESCAPE BETWEEN CASE WHEN THEN ELSE END CAST COLLATE DISTINCT ALL EXISTS JOIN LEFT RIGHT FULL INNER
  OUTER CROSS NATURAL ON USING UNION EXCEPT INTERSECT WITH RECURSIVE VALUES ASC DESC NULLS OVER PARTITION WINDOW FILTER
  ROWS RANGE UNBOUNDED PRECEDING FOLLOWING CURRENT ROW CURRENT_DATE CURRENT_TIME CURRENT_TIMESTAMP ILIKE`);

/** Words that a SELECT statement rarely has, but that SQLite does not accept as names. */
const RESERVED = words(`ADD ALTER AUTOINCREMENT CHECK COMMIT CONSTRAINT CREATE DEFAULT DEFERRABLE DELETE DROP FOREIGN
  INDEX INDEXED INSERT INTO ISNULL NOTHING NOTNULL PRIMARY RAISE REFERENCES RETURNING SET TABLE TO TRANSACTION UNIQUE
  UPDATE`);

export const FUNCTIONS = words(`abs array_contains avg ceil char coalesce concat concat_ws count cume_dist date
  date_trunc datetime dense_rank exp first first_value floor format group_concat hex ifnull iif instr iso json
  json_array json_array_length json_each json_extract json_group_array json_group_object json_insert json_object
  json_patch json_quote json_remove json_replace json_set json_tree json_type json_valid julianday lag last last_value
  lead length ln log log10 log2 lower ltrim max max_by median min min_by mod ms now nth_value ntile nullif percent_rank
  percentile pow printf quote random rank regexp_extract regexp_replace replace round row_number rtrim sha256 sign
  split_part sqrt stddev stddev_pop strftime substr sum time total trim trunc tumble typeof unicode unixepoch upper
  var_pop variance`);

export const RECORD_COLUMNS = words("_key _time _shard _offset _headers _value");

/**
 * Writes the name of a stream or field, with quotes if it needs them.
 * @param {string} name
 */
export function identifier(name) {
  const isPlain = /^[a-z_]\w*$/i.test(name) && ![KEYWORDS, RESERVED].some(list => list.includes(name.toUpperCase()));
  return isPlain ? name : `"${name.replaceAll('"', '""')}"`;
}

/**
 * Returns the names after FROM and JOIN.
 * @param {string} sql
 */
export function streamsIn(sql) {
  return [...new Set(Array.from(sql.matchAll(/\b(?:from|join)\s+"?(\w[\w.~-]*)/gi), match => match[1]))];
}

/** A CodeMirror mode. `closer` is the text that ends the current string or comment. */
export const MODE = {
  startState: () => ({ closer: "" }),
  /** @param {any} line CodeMirror's `StringStream`. @param {{closer: string}} state */
  token(line, state) {
    state.closer ||= line.match("/*") ? "*/" : line.match("'") ? "'" : "";
    const { closer } = state;
    if (closer) {
      if (line.skipTo(closer) && line.match(closer)) state.closer = "";
      else line.skipToEnd();
      return closer === "'" ? "string" : "comment";
    }
    if (line.match(/^--.*/)) return "comment";
    if (line.match(/^"[^"]*"?/)) return "quoted";
    if (line.match(/^\d+(\.\d*)?(e[+-]?\d+)?/i)) return "number";
    const word = line.match(/^[\p{L}\p{N}_]+/u)?.[0] ?? line.next();
    if (KEYWORDS.includes(word.toUpperCase())) return "keyword";
    return /^\w/.test(word) && line.peek() === "(" ? "function" : null;
  },
};
