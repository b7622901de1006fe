// Converts values to the text that PostgreSQL prints for them.
import Wire

extension Binder {
  /// Returns a value that SQLite converts to the same text as a cast in PostgreSQL.
  func asText(_ value: Expression) throws(SQLError) -> Fragment {
    if case let scale = types.scale(of: value) ?? 0,
      scale > 0 || types.column(of: value)?.scale != nil
    {
      return "decimal_text(\(value), \(String(scale)))"
    }
    let inner = value.withoutParentheses
    if inner.kind == .call, inner.name == "coalesce",
      inner.children.contains(where: { types.scale(of: $0) ?? 0 > 0 })
    {
      let texts = try inner.children.map { item throws(SQLError) -> Fragment in
        "CAST(\(try asText(item)) AS TEXT)"
      }
      return "coalesce(\(texts))"
    }
    // Values that are computed from undeclared fields keep the form that their functions document.
    let hasColumn = value.contains {
      $0.kind == .column && ![.unknown, .instant].contains(types[$0])
    }
    let isDeclared = inner.name != "iso" && (hasColumn || value.contains { $0.kind == .cast })
    switch types[value] {
    case .boolean: return "CASE \(value) WHEN 1 THEN 'true' WHEN 0 THEN 'false' END"
    case .paddedText: return "rtrim(\(value))"
    case .number where hasColumn: return "decimal_text(\(value), 0)"
    case .timestamp where isDeclared, .timestamptz where isDeclared:
      let local: Fragment =
        "replace(rtrim(rtrim(cast_time(\(value), 'timestamp'), '0'), '.'), 'T', ' ')"
      return types[value] == .timestamp ? local : "(\(local) || '+00')"
    case .interval,
      .duration where isDeclared:
      throw error("An interval cannot be converted to text. Use extract(epoch FROM x).", at: value)
    default: return "\(value)"
    }
  }

  /// Like `asText`, for the arguments of `concat` and `format`.
  func asOutput(_ value: Expression) throws(SQLError) -> Fragment {
    switch types[value] {
    case .boolean: "substr(\(try asText(value)), 1, 1)"
    case .paddedText: "\(value)"
    default: try asText(value)
    }
  }

  /// Whether the pattern of `format` is one of PostgreSQL's. SQLite's other specifiers need numbers.
  func hasOnlyTextSpecifiers(_ pattern: Expression) -> Bool {
    literal(pattern)?.split(separator: "%", omittingEmptySubsequences: false).dropFirst().allSatisfy
    { $0.first == "s" } == true
  }
}
