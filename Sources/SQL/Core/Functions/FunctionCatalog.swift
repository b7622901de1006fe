// The functions that SQL may call. The list does not depend on the version or build options of the system's SQLite.
import CSQLite
import Wire

enum FunctionCatalog {
  /// The functions that this module implements. Some replace those of SQLite.
  private static let own =
    JSONFunctions.all + TextFunctions.all + TimeFunctions.all + DateFunctions.all
    + RegexFunctions.all + NumberFunctions.scalars + RewriteFunctions.all + DecimalFunctions.all
    + LongDecimalFunctions.all + CastFunctions.all + UnicodeFunctions.all + CalendarFunctions.all
    + ownAggregates
  private static let ownAggregates =
    AggregateFunctions.all + NumberFunctions.aggregates + [DecimalSum.function]

  private static let builtInScalars = Set(
    words:
      """
      abs acos acosh asin asinh atan atan2 atanh ceil ceiling char coalesce cos cosh degrees exp \
      floor format hex ifnull iif instr length likelihood likely ln lower ltrim max min mod nullif \
      pi pow power printf quote radians replace round rtrim sign sin sinh sqrt substr substring \
      tan tanh trim trunc typeof unicode unlikely upper
      """)

  /// The aggregates that binding replaces.
  static let unboundAggregates = Set(
    words: """
      array_agg bool_and bool_or every json_agg jsonb_agg percentile_cont percentile_disc string_agg
      """)

  /// The aggregate and window functions, except `min` and `max`, which are also scalar functions.
  static let aggregates = Set(
    words:
      """
      count group_concat cume_dist dense_rank first_value lag last_value lead nth_value ntile \
      percent_rank rank row_number
      """
  ).union(ownAggregates.map(\.name))

  static let clockKeywords = Set(words: "current_date current_time current_timestamp")
  /// The functions that read the clock if their time is 'now' or is omitted.
  static let timeFunctions = Set(
    words:
      "date date_trunc datetime iso julianday ms now strftime time tumble unixepoch")
  /// The position of the argument that is a time zone or a pattern.
  static let checkedArguments = [
    "date_trunc": 2, "iso": 1, "ms": 1, "regexp_extract": 1, "regexp_replace": 1, "tumble": 2,
    "regexp": 0, "to_local": 1, "from_local": 1,
  ]

  private static let deterministic = builtInScalars.union(aggregates).union(own.map(\.name))

  /// The functions of other databases, and what to write instead.
  private static let alternatives = [
    "len": "length()", "if": "iif()", "md5": "sha256()", "list_contains": "array_contains()",
    "time_bucket": "tumble(time, '1h')", "nvl": "coalesce()",
    "arg_max": "max_by()", "arg_min": "min_by()", "regexp_like": "text ~ pattern",
    "regexp_matches": "text ~ pattern", "contains": "instr() or array_contains()",
    "unnest": "json_each() in FROM",
    "json_each": "json_each() in FROM", "json_tree": "json_tree() in FROM",
    "json_extract_string": "x->>path", "json_value": "x->>path", "extractjsonfield": "x->>path",
    "json_keys": "the column key of json_each()",
    "date_format": "strftime()",
    "from_unixtime": "to_timestamp()", "any_value": "first()", "quantile_cont": "percentile()",
    "latest_by_offset": "max_by(x, _offset)", "earliest_by_offset": "min_by(x, _offset)",
    "approx_count_distinct": "count(DISTINCT x)", "count_if": "count(*) FILTER (WHERE ...)",
  ]

  /// - Parameter name: In lowercase.
  static func allows(_ name: String, isDeterministic: Bool) -> Bool {
    deterministic.contains(name) || ScanHint.index(inFunctionName: name) != nil
      || (!isDeterministic && (name == "random" || clockKeywords.contains(name)))
  }

  /// Whether a call is one of an aggregate or window function.
  /// - Parameter name: In lowercase.
  static func isAggregate(_ name: String, argumentCount: @autoclosure () -> Int) -> Bool {
    aggregates.contains(name) || unboundAggregates.contains(name)
      || ((name == "min" || name == "max") && argumentCount() == 1)
  }

  /// Returns a name that users cannot write.
  static func internalName(_ name: String) -> String { "\(name)\(SQLText.marker)\(SQLText.marker)" }

  static func explainUnknown(_ name: String) -> String {
    let folded = name.asciiLowercased
    let hint =
      alternatives[folded].map { " Use \($0)." }
      ?? Spelling.nearest(
        to: folded,
        among: deterministic.filter { $0.unicodeScalars.last != SQLText.marker }.ordered()
      ).map {
        " Did you mean \($0)()?"
      }
    return "The function \(name)() is unknown or not allowed.\(hint ?? "")"
  }

  static func register(on connection: SQLConnection) throws(SQLError) {
    // SQLITE_RESULT_SUBTYPE, which versions before 3.45 neither define nor need.
    let resultSubtype: Int32 = 0x100_0000
    for function in own {
      let isAggregate = function.finalize != nil
      let flags = SQLITE_UTF8 | (function.hasEffects ? 0 : SQLITE_DETERMINISTIC)
      for arity in function.arities {
        let status =
          if let inverse = function.inverse {
            sqlite3_create_window_function(
              connection.handle, function.name, arity, flags, connection.pointer, function.step,
              function.finalize, function.finalize, inverse, nil)
          } else {
            sqlite3_create_function(
              connection.handle, function.name, arity, flags | SQLITE_SUBTYPE | resultSubtype,
              connection.pointer, isAggregate ? nil : function.step,
              isAggregate ? function.step : nil, function.finalize)
          }
        guard status == SQLITE_OK else { throw connection.takeError(status: status) }
      }
    }
  }
}
