// Makes one token of an unquoted stream name that has dots, dashes or a leading digit, such as `shop.new-orders`.
import Wire

extension [SQLToken] {
  /// What the innermost open parenthesis contains at some token.
  private enum Place { case expression, query, sources }

  private static let endsOfSources = Set(
    words: "select values where group having order limit union except intersect")

  /// Returns the tokens with each such name as a `quotedName`, and the positions of those names.
  func joiningStreamNames() -> (tokens: [SQLToken], joined: [Int]) {
    var (tokens, joined, rest) = ([SQLToken](), [Int](), self[...])
    var (place, enclosing, expectsSource) = (Place.query, [Place](), false)
    while var token = rest.popFirst() {
      let (startsSource, previous) = (expectsSource && !token.startsQuery, tokens.last?.syntax)
      if startsSource, token.joinStreamName(with: &rest) { joined.append(tokens.count) }
      tokens.append(token)
      expectsSource = false
      switch token.syntax {
      case "(":
        enclosing.append(place)
        (place, expectsSource) = (startsSource ? .sources : .expression, startsSource)
      case ")": place = enclosing.popLast() ?? place
      case _ where token.startsQuery && previous == "(", "select": place = .query
      case _ where place == .expression || startsSource: break
      case "from" where previous != "distinct": (place, expectsSource) = (.sources, true)
      case "join", ",": expectsSource = place == .sources
      case "window" where rest.dropFirst().first?.syntax == "as": place = .query
      default: if Self.endsOfSources.contains(token.syntax) { place = .query }
      }
    }
    return (tokens, joined)
  }
}

extension SQLToken {
  /// Absorbs the adjacent tokens. Returns whether the name now needs quotes.
  fileprivate mutating func joinStreamName(with rest: inout ArraySlice<SQLToken>) -> Bool {
    guard kind == .word || kind == .number else { return false }
    if kind == .number { kind = .quotedName }
    while let next = rest.first, next.range.lowerBound == range.upperBound,
      next.kind == .word || next.kind == .number || [".", "-", "~"].contains(next.syntax)
        || next.kind == .parameter && next.text == HistoryName.suffix
    {
      self = SQLToken(
        kind: .quotedName, range: range.lowerBound..<next.range.upperBound, text: text + next.text)
      rest.removeFirst()
    }
    return kind == .quotedName
  }
}
