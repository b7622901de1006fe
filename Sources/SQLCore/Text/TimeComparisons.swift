// Lets a time in milliseconds be compared with a date in text, as in `_time >= '2026-01-31'`.

extension StatementOutline {
  /// The functions that return a time in milliseconds.
  static let millisecondFunctions = words("ms tumble")
  /// The functions that return a time as text.
  static let dateTextFunctions = words("date datetime iso strftime")

  /// Returns the tokens of each expression that is known to be a time in milliseconds.
  var timesInMilliseconds: [ClosedRange<Int>] {
    let times = tokens.indices.compactMap(time)
    let ends = Set(times.filter { startsResultColumn($0.lowerBound) }.map(\.upperBound))
    // Whether all result columns of each name are times.
    var isTime: [String: Bool] = [:]
    for alias in indices(with: .alias) {
      let end = alias - (syntax(at: alias - 1) == "as" ? 2 : 1)
      let name = tokens[alias].text
      isTime[name] = isTime[name] != false && ends.contains(end)
    }
    // A result column named `_time` can have any type.
    if isTime.removeValue(forKey: "_time") == false {
      return times.filter { Self.millisecondFunctions.contains(syntax(at: $0.lowerBound)) }
    }
    let uses = indices(with: .column).filter { isTime[tokens[$0].text] == true }
    let passesFields = selectsStreamStar
    for use in uses where mayBeField(use) || (passesFields && isQualified(use)) {
      isTime[tokens[use].text] = false
    }
    return times + uses.filter { isTime[tokens[$0].text] == true }.map { startOfName($0)...$0 }
  }

  /// Returns the tokens of the `_time`, `max(_time)`, `ms(x)` or similar expression whose name is at `index`.
  private func time(at index: Int) -> ClosedRange<Int>? {
    guard contexts[index].role == .column, tokens[index].text == "_time" else {
      if let call = call(at: index, toOneOf: ["first", "last", "max", "min"]),
        tokens[call.upperBound - 1].text == "_time", startOfName(call.upperBound - 1) == index + 2
      {
        return call
      }
      return call(at: index, toOneOf: Self.millisecondFunctions)
    }
    return startOfName(index)...index
  }

  private func startsResultColumn(_ index: Int) -> Bool {
    ["select", "distinct", ","].contains(syntax(at: index - 1))
  }

  /// Whether a column that is named like a result column could be a stream's field instead.
  private func mayBeField(_ index: Int) -> Bool {
    guard let scope = contexts[index].scope else { return true }
    return scopes[scope].tables.contains(where: isStream)
      && (isQualified(index) || ![.groupBy, .having, .orderBy].contains(contexts[index].clause))
  }

  /// Returns the tokens of the call that starts at `index`, if it calls one of `functions`.
  func call(at index: Int, toOneOf functions: Set<String>) -> ClosedRange<Int>? {
    guard functions.contains(syntax(at: index)), contexts[index].role == .function else {
      return nil
    }
    return closingParentheses[index + 1].map { index...$0 }
  }
}

extension SQLText {
  /// SQLite would consider every number less than any text, so that such a comparison ignored the date.
  mutating func convertComparedDates() {
    var operands: Set<ClosedRange<Int>> = []
    for time in outline.timesInMilliseconds {
      let before = outline.syntax(at: time.lowerBound - 1)
      let next = time.upperBound + (outline.syntax(at: time.upperBound + 1) == "not" ? 2 : 1)
      let after = outline.syntax(at: next)
      if FieldComparisons.tighter.contains(before) { continue }
      var starts: [Int?] = []
      if FieldComparisons.isComparison(after) { starts.append(next + 1) }
      if after == "between" { starts.append(upperBound(ofBetween: next)) }
      if FieldComparisons.isComparison(before), before != "between",
        !FieldComparisons.tighter.contains(after)
      {
        let last = time.lowerBound - 2
        starts.append(outline.openingParentheses[last].map { $0 - 1 } ?? last)
      }
      operands.formUnion(starts.compactMap { $0.flatMap(possibleDate) })
    }
    for operand in operands { wrap(operand, inCallOf: TimeFunctions.comparedTimeName) }
  }

  /// Returns the tokens of the whole operand that starts at `index`, if it can be a date in text.
  private func possibleDate(at index: Int) -> ClosedRange<Int>? {
    guard tokens.indices.contains(index) else { return nil }
    let isSingle =
      [.string, .parameter].contains(tokens[index].kind)
      || FunctionCatalog.clockKeywords.contains(tokens[index].syntax)
    guard
      let range = isSingle
        ? index...index : outline.call(at: index, toOneOf: StatementOutline.dateTextFunctions),
      !FieldComparisons.tighter.contains(outline.syntax(at: range.lowerBound - 1)),
      !FieldComparisons.tighter.contains(outline.syntax(at: range.upperBound + 1))
    else { return nil }
    return range
  }

  /// Returns the token after the `AND` of a `BETWEEN`.
  private func upperBound(ofBetween index: Int) -> Int? {
    var position = index + 1
    // The limit keeps the work linear.
    for _ in 0..<64 {
      if outline.syntax(at: position) == "and" { return position + 1 }
      position = (outline.closingParentheses[position] ?? position) + 1
    }
    return nil
  }
}
