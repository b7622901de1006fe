// Makes the SQL of a ticket fail closed: a value of the wrong type or with a wildcard must not show other users' rows.
import CSQLite
import Wire

extension StatementRewriter {
  /// Bounds the growth of nested comparisons, each of which repeats its subject.
  private static let repeatedBytesMax = 8192
  private static let textKeepingFunctions = Set(
    words:
      "coalesce concat concat_ws format ifnull lower printf unicode_lower unicode_upper upper")

  /// Gives each value the type that the subject has in the current row.
  func matchTypes(of values: [Expression], to subject: Expression, isOrdered: Bool) {
    let (kind, text) = (kinds[subject], edits.render(subject.range))
    // An empty blob has no order, so the comparison of such a subject is never true.
    let copy = isRepeatable(subject) && text.utf8.count <= Self.repeatedBytesMax ? text : "x''"
    for value in values {
      let isSame = kind.isText && kinds[value].isText || kind.isNumeric && kinds[value].isNumeric
      // A call would keep a join from using its index.
      guard !isSame, isOrdered || isConstant(value) else { continue }
      wrap(value, in: TicketFunctions.typed, copy, isOrdered ? "1" : "0")
    }
  }

  /// Lets the scalar `min` and `max` compare values of one type.
  func matchTypes(ofExtreme arguments: [Expression]) {
    let subject =
      arguments.first { !isConstant($0) } ?? arguments.first { kinds[$0].isNumeric } ?? arguments[0]
    matchTypes(of: arguments.filter { $0 !== subject }, to: subject, isOrdered: true)
  }

  /// Leaves only the wildcards that the pattern has as plain text, unless it is one parameter or field as a whole.
  func escapeValues(inPattern pattern: Expression, isGlob: Bool) {
    var whole = pattern.withoutParentheses
    while whole.kind == .call, ["unicode_lower", "unicode_upper"].contains(whole.name) {
      whole = whole.children[0].withoutParentheses
    }
    let isField = whole.kind == .column && names.origin(of: whole).expression == nil
    guard !isField, ![.literal, .parameter].contains(whole.kind) else { return }
    escapeValues(in: pattern, isGlob: isGlob)
  }

  /// `FilterText` encloses the value of a parameter in parentheses.
  private func escapeValues(in part: Expression, isGlob: Bool) {
    guard part.kind != .literal else { return }
    let inner = part.withoutParentheses
    let keepsText =
      inner.kind == .cast || inner.kind == .infix && inner.name == "||"
      || inner.kind == .call && Self.textKeepingFunctions.contains(inner.name)
    guard keepsText else { return wrap(part, in: TicketFunctions.literal, isGlob ? "1" : "0") }
    for child in inner.children { escapeValues(in: child, isGlob: isGlob) }
  }
}

enum TicketFunctions {
  static let typed = FunctionCatalog.internalName("typed")
  static let literal = FunctionCatalog.internalName("literal")
  /// Escapes the next character of a `LIKE` pattern, whatever its `ESCAPE` is.
  static let marker: Unicode.Scalar = "\u{1}"

  /// Takes a value, the subject that it is compared with, and whether the comparison is an inequality.
  static func convert(_ call: FunctionCall) throws(SQLError) {
    let isOrdered = sqlite3_value_int(call.arguments[2]) != 0
    switch (call[0], call[1]) {
    case (.null, _), (_, .null), (.text, .text), (.json, .json):
      return call.finishWithFirstArgument()
    case (.text(let text), .integer), (.text(let text), .real):
      // Only the plain spelling is equal, because "007" and "7" can be the IDs of two users.
      if let integer = Int64(text.string), isOrdered || String(integer) == text.string {
        return call.finish(.integer(integer))
      }
      if isOrdered, JSONNumber.isSpelled(by: text), let real = Double(text.string) {
        return call.finish(.real(real))
      }
    case (.integer(let integer), .text) where !isOrdered:
      return Array(String(integer).utf8).withUnsafeBytes { call.finish(.text($0)) }
    case (.text, .boolean): throw mismatch
    case (let value, let subject):
      if value.number != nil, subject.number != nil { return call.finishWithFirstArgument() }
    }
    // The result NULL makes neither = nor <> true.
    if isOrdered { throw mismatch }
  }

  private static let mismatch = SQLError(
    .failed,
    "The ticket compares values of different types. Give each parameter the type of its column, or "
      + "use CAST.")

  /// Takes a value, and whether it becomes part of a `GLOB` pattern instead of a `LIKE` pattern.
  static func escape(_ call: FunctionCall) throws(SQLError) {
    guard let text = call.text(0)?.string else { return }
    let isGlob = sqlite3_value_int(call.arguments[1]) != 0
    let parts = text.unicodeScalars.map { isGlob ? globLiteral($0) : "\(marker)\($0)" }
    Array(parts.joined().utf8).withUnsafeBytes { call.finish(.text($0)) }
  }

  /// Returns the `GLOB` pattern that matches like `pattern`, but with case.
  static func glob(forLike pattern: String, escape: UInt32) -> String {
    var (result, isEscaped) = ("", false)
    for scalar in pattern.unicodeScalars {
      switch scalar {
      case _ where isEscaped: (result, isEscaped) = (result + globLiteral(scalar), false)
      case _ where scalar == marker || scalar.value == escape: isEscaped = true
      case "%": result += "*"
      case "_": result += "?"
      default: result += globLiteral(scalar)
      }
    }
    return result
  }

  private static func globLiteral(_ scalar: Unicode.Scalar) -> String {
    "*?[".unicodeScalars.contains(scalar) ? "[\(scalar)]" : String(scalar)
  }
}
