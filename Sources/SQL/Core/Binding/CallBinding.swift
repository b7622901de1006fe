// Binds casts, typed literals and the calls of PostgreSQL's functions.
import Wire

extension Binder {
  private static let renamedFunctions = [
    "bool_and": "min", "bool_or": "max", "every": "min", "char_length": "length",
    "character_length": "length", "strpos": "instr", "btrim": "trim", "lower": "unicode_lower",
    "upper": "unicode_upper", "left": "text_left", "right": "text_right",
    "json_build_object": "json_object", "jsonb_build_object": "json_object",
    "json_build_array": "json_array", "jsonb_build_array": "json_array",
    "jsonb_array_length": "json_array_length",
  ]
  /// PostgreSQL has variants of these for `citext`.
  private static let searchingFunctions = Set(words: "regexp_replace replace split_part")
  /// The aggregates whose input can be sorted, and whether their result is text.
  private static let listAggregates = [
    "string_agg": true, "group_concat": true, "array_agg": false, "json_agg": false,
    "jsonb_agg": false, "json_group_array": false,
  ]

  // MARK: Casts

  /// Returns nil unless the cast converts a literal to an interval.
  func intervalLiteral(_ cast: Expression) throws(SQLError) -> (text: String, value: Interval)? {
    guard var text = literal(cast.children[0]) else { return nil }
    if cast.token == cast.range.lowerBound, cast.range.upperBound > cast.children[0].token {
      text += " " + tokens[cast.range.upperBound].syntax
    }
    guard let interval = Interval(text) else {
      throw error(Interval.explainInvalid(text), at: cast)
    }
    return (text, interval)
  }

  func bind(cast: Expression) throws(SQLError) -> Fragment? {
    let (operand, typeName) = (cast.children[0], text.source(of: cast.typeTokens))
    let isStandard =
      tokens[cast.range.lowerBound].syntax == "cast"
      && cast.range.lowerBound < operand.range.lowerBound
    if cast.name == "blob" { return isStandard ? nil : "CAST(\(operand) AS BLOB)" }
    guard let type = types.target(of: cast), type != .money,
      !tokens[cast.typeTokens.upperBound - 1].text.isEmpty
    else {
      throw error(
        "The type \(typeName.prefix(40)) is not supported. Use text, integer, numeric, double "
          + "precision, boolean, date, time, timestamp, timestamptz, interval, uuid or json.",
        at: cast)
    }
    var value: Fragment = "\(operand)"
    if tokens[cast.range.lowerBound].syntax == "try_cast",
      cast.range.lowerBound < operand.range.lowerBound
    {
      value = "castable(\(operand), '\(String(describing: type))')"
    }
    if [.date, .time, .timestamp].contains(type),
      let time = literal(operand).flatMap({ Array($0.utf8).withUnsafeBytes { TimeText($0) } }),
      time.milliseconds != time.wallMilliseconds
    {
      throw error(
        "PostgreSQL would ignore the offset of this time. Remove it, or cast to timestamptz first.",
        at: operand)
    }
    switch type {
    case .integer where types.isFloating(operand):
      return "CAST(cast_integer(round_even(\(value))) AS INTEGER)"
    case .integer: return "CAST(cast_integer(\(value)) AS INTEGER)"
    case .boolean: return "cast_boolean(\(value))"
    case .date: return "date(\(value))"
    case .time, .timestamp, .timestamptz:
      if let places = tokens[cast.typeTokens].lazy.compactMap({ Int($0.text) }).first, places < 6 {
        let epoch: Fragment =
          type == .time
          ? "interval_part('epoch', cast_time(\(value), 'time'))" : "date_part('epoch', \(value))"
        value = "to_timestamp(round(\(epoch), \(String(places))))"
      }
      return "cast_time(\(value), '\(String(describing: type))')"
    case .json: return "json(\(value))"
    case .uuid: return "lower(\(value))"
    case .interval:
      guard let (text, interval) = try intervalLiteral(cast) else { return "interval_ms(\(value))" }
      guard interval.months == 0 else {
        throw error(
          "Months have no fixed length, so this interval can only be compared, or added directly "
            + "to a time.", at: cast)
      }
      return interval.fixedMilliseconds.map(duration) ?? "interval_ms(\(text.sqlLiteral))"
    case .text, .paddedText:
      guard let length = tokens[cast.typeTokens].first(where: { $0.kind == .number }) else {
        return isStandard
          ? source(cast.range, with: [(operand.range, try asText(operand))])
          : "CAST(\(try asText(operand)) AS TEXT)"
      }
      return "substr(CAST(\(try asText(operand)) AS TEXT), 1, \(length.text))"
    case .number where types[operand] == .money:
      return "CAST(money_amount(\(operand)) AS \(typeName))"
    default: break
    }
    return isStandard ? nil : "CAST(\(value) AS \(typeName))"
  }

  // MARK: Calls

  /// Returns nil if the call means the same in both dialects.
  func bind(call: Expression) throws(SQLError) -> Fragment? {
    let arguments = call.children
    if let aggregate = try bind(orderedAggregate: call) { return aggregate }
    guard let first = arguments.first else { return nil }
    let separator = tokens[first.range.upperBound + 1].syntax
    switch call.name {
    case "extract":
      return try part(tokens[call.token + 2].text.asciiLowercased.sqlLiteral, of: first)
    case "date_part" where arguments.count == 2:
      return try literal(first).map { field throws(SQLError) in
        try part(field.sqlLiteral, of: arguments[1])
      }
    case "to_char": return try bind(formatting: call)
    case "position" where arguments.count == 2: return "instr(\(arguments[1]), \(first))"
    case "substring" where separator == "from" || separator == "for":
      guard arguments.count == 1 || literal(arguments[1]) == nil else {
        throw error("To extract a pattern, use regexp_extract(text, pattern).", at: call)
      }
      return separator == "for"
        ? "text_slice(\(first), 1, \(arguments[1]))" : "text_slice(\(arguments))"
    case "trim" where first.range.lowerBound > call.token + 2 || separator == "from":
      let name = ["leading": "ltrim", "trailing": "rtrim"][tokens[call.token + 2].syntax] ?? "trim"
      return "\(name)(\(separator == "from" ? Array(arguments.reversed()) : arguments))"
    case "min", "max", "greatest", "least": return try bind(extreme: call)
    case "nullif" where arguments.count == 2 && foldCase(of: arguments):
      return "iif(\(lowercased(first)) = \(lowercased(arguments[1])), NULL, \(first))"
    case "nullif" where arguments.count == 2 && equalityKey(of: arguments) != nil:
      let type = types[types[first].needsSortKey ? first : arguments[1]]
      let keys = (try sortKey(first, as: type), try sortKey(arguments[1], as: type))
      return "iif(\(keys.0) = \(keys.1), NULL, \(first))"
    case "strpos" where arguments.count == 2 && foldCase(of: arguments):
      return "instr(\(arguments.map(lowercased)))"
    case _
    where Self.searchingFunctions.contains(call.name) && foldCase(of: Array(arguments.prefix(2))):
      throw error(
        "The database ignores the case of this text, but \(call.name)() would not. Cast it to "
          + "text, or use regexp_replace(x::text, pattern, replacement, 'gi').", at: call)
    case "count" where ignoresCase(first):
      return source(call.range, with: try [(first.range, folded(first))] + clauses(of: call))
    case "round" where arguments.count == 1 && types.isFloating(first):
      return "round_even(\(first))"
    case "concat", "concat_ws",
      "format" where hasOnlyTextSpecifiers(first):
      let converted = try arguments.map { value throws(SQLError) in
        (value.range, try asOutput(value))
      }
      return source(call.range, with: converted)
    case _ where ["sum", "avg", "count"].contains(call.name) && types[first] == .interval:
      return source(call.range, with: try [(first.range, milliseconds(first))] + clauses(of: call))
    case "first" where spansShards(call.select), "last" where spansShards(call.select):
      guard let table = call.select.sources[0].qualifier, call.window == nil else { return nil }
      let condition: Fragment = call.filter.map { "(\($0)) AND " } ?? ""
      let (name, time) = (call.name == "first" ? "min_by" : "max_by", tokens[table].text.sqlQuoted)
      return "\(name)(\(first), \(time)._time) FILTER (WHERE \(condition)(\(first)) IS NOT NULL)"
    default:
      guard let name = Self.renamedFunctions[call.name] else { return nil }
      let renamed: Hole = (call.token...call.token, "\(name)")
      return source(call.range, with: try [renamed] + holes(arguments) + clauses(of: call))
    }
  }

  /// Returns nil if SQLite orders the arguments as PostgreSQL does.
  private func bind(extreme call: Expression) throws(SQLError) -> Fragment? {
    let (arguments, first) = (call.children, call.children[0])
    switch call.name {
    case "min" where types[first].needsSortKey, "max" where types[first].needsSortKey:
      guard arguments.count == 1, call.window == nil else {
        throw error("\(call.name)() supports this type only as a plain aggregate.", at: call)
      }
      return try aggregate(
        "\(call.name)_by(\(first), \(try sortKey(first, as: types[first])))", like: call)
    case "min" where isDeclaredText(first), "max" where isDeclaredText(first):
      guard arguments.count == 1 else { return nil }
      if ignoresCase(first), call.window == nil {
        return try aggregate("\(call.name)_by(\(first), \(textKey(folded(first))))", like: call)
      }
      let keyed = source(
        call.range, with: try [(first.range, textKey("\(first)"))] + clauses(of: call))
      return "text_slice(\(keyed), 2)"
    case "greatest", "least":
      guard !arguments.contains(where: { types[$0].needsSortKey || ignoresCase($0) }) else {
        throw error("\(call.name)() does not support this type. Use CASE.", at: call)
      }
      guard arguments.contains(where: isDeclaredText),
        arguments.allSatisfy({ isDeclaredText($0) || literal($0) != nil })
      else { return nil }
      return "text_slice(\(call.name)(\(arguments.map { textKey("\($0)") })), 2)"
    default: return nil
    }
  }

  /// Supports the patterns of `to_char` that are numbers.
  private func bind(formatting call: Expression) throws(SQLError) -> Fragment {
    let patterns: KeyValuePairs = [
      "YYYY": "%Y", "MM": "%m", "DDD": "%j", "DD": "%d", "HH24": "%H", "HH12": "", "HH": "",
      "MI": "%M", "SS": "%S",
    ]
    let known = patterns.map(\.key).joined(separator: ", ")
    let problem = error(
      "to_char() takes a time and a constant format of \(known) and punctuation. "
        + "For other formats, use strftime() or printf().", at: call)
    guard call.children.count == 2, case let time = call.children[0],
      types[time].isTime || types[time] == .unknown, var rest = literal(call.children[1])?[...]
    else { throw problem }
    var format: Fragment = "'"
    while let next = rest.first {
      guard
        let (pattern, code) = patterns.first(where: {
          rest.prefix(4).uppercased().hasPrefix($0.key)
        })
      else {
        guard " -/:.,_".contains(next) else { throw problem }
        (format, rest) = ("\(format)\(String(next))", rest.dropFirst())
        continue
      }
      let hour: Fragment = "' || printf('%02d', (date_part('hour', \(time)) + 11) % 12 + 1) || '"
      (format, rest) = (
        "\(format)\(code.isEmpty ? hour : "\(code)")", rest.dropFirst(pattern.count)
      )
      guard pattern != "SS" || rest.first?.isLetter != true else { throw problem }
    }
    return "strftime(\(format)', \(time))"
  }

  /// Whether the order in which a `SELECT` reads its records is not their append order.
  private func spansShards(_ select: Select) -> Bool {
    followsAppendOrder && select.sources.first.flatMap(types.table(of:))?.hasSeveralShards == true
  }

  private func part(_ field: String, of value: Expression) throws(SQLError) -> Fragment {
    let inner = value.withoutParentheses
    if inner.kind == .cast, types.target(of: inner) == .interval,
      let (text, _) = try intervalLiteral(inner)
    {
      return "interval_part(\(field), \(text.sqlLiteral))"
    }
    if inner.kind == .infix, inner.name == "-", !types[inner.children[1]].isInterval,
      !types.isWhole(inner.children[1])
    {
      let epochs: [Fragment] = inner.children.map { "date_part('epoch', \($0))" }
      return "interval_part(\(field), round((\(epochs[0]) - \(epochs[1])) * 1000, 3))"
    }
    let isSpan = types[value].isInterval || types[value] == .time
    return "\(isSpan ? "interval_part" : "date_part")(\(field), \(value))"
  }

  /// Adds the `FILTER` of `call` to an aggregate that replaces it.
  private func aggregate(_ replacement: Fragment, like call: Expression) throws(SQLError)
    -> Fragment
  {
    guard call.window == nil else {
      throw error("\(call.name)() cannot be a window function in this form.", at: call)
    }
    return call.filter.map { "\(replacement) FILTER (WHERE \($0))" } ?? replacement
  }

  private func bind(orderedAggregate call: Expression) throws(SQLError) -> Fragment? {
    let (arguments, order) = (call.children, call.order)
    if call.name == "percentile_cont", arguments.count == 1, order.count == 1 {
      let fraction: Fragment = order[0].isDescending ? "1 - (\(arguments[0]))" : "\(arguments[0])"
      return try aggregate(
        "percentile_at(\(milliseconds(order[0].expression)), \(fraction))", like: call)
    }
    if call.name == "percentile_disc", arguments.count == 1, order.count == 1 {
      let (value, flag) = (order[0].expression, order[0].isDescending ? "d" : "a")
      let condition: Fragment = call.filter.map { "(\($0)) AND " } ?? ""
      let filter: Fragment = "FILTER (WHERE \(condition)(\(value)) IS NOT NULL)"
      let key = try sortKey(value, as: types[value])
      let place: Fragment = "CAST(ceil(count(*) \(filter) * (\(arguments[0]))) AS INTEGER) - 1"
      return "(sorted_agg(\(value), NULL, '-\(flag)', \(key)) \(filter) ->> max(\(place), 0))"
    }
    guard let isText = Self.listAggregates[call.name],
      (1...(isText ? 2 : 1)).contains(arguments.count)
    else {
      guard order.isEmpty else {
        throw error(
          "\(call.name)() is unknown or cannot sort its input. Only string_agg, array_agg, "
            + "json_agg, percentile_cont and percentile_disc can.", at: call)
      }
      return nil
    }
    if order.isEmpty, call.name.contains("group") { return nil }
    // Without an order, PostgreSQL sorts the values of DISTINCT.
    let isDistinct = tokens[call.token + 2].syntax == "distinct"
    guard !isDistinct || !hasManySpellings(arguments[0]) else {
      throw error(
        "\(call.name)(DISTINCT ...) does not support this type. Cast it to text.", at: call)
    }
    var keys: [Fragment] = []
    if isDistinct, order.isEmpty {
      let type = types[arguments[0]]
      keys = [
        type == .unordered(name: "jsonb") ? "\(arguments[0])" : try sortKey(arguments[0], as: type)
      ]
    }
    var flags = (isDistinct ? "u" : "-") + (keys.isEmpty ? "" : "a")
    for term in order {
      keys.append(try sortKey(term.expression, as: types[term.expression]))
      let letter = term.isDescending ? "d" : "a"
      flags += term.hasNullsFirst ?? term.isDescending ? letter.uppercased() : letter
    }
    let separator: Fragment =
      !isText ? "NULL" : arguments.count == 2 ? "coalesce(\(arguments[1]), '')" : "','"
    let list: [Fragment] = ["\(arguments[0])", separator, "\(flags.sqlLiteral)"] + keys
    return try aggregate("sorted_agg(\(list))", like: call)
  }
}
