// Recognizes the operands of comparisons from their neighbouring tokens, before a statement is known to be valid.

extension StatementOutline {
  static let equalities = words("= == != <> is")
  static let comparisons = equalities.union(words("< <= > >= between"))

  /// The double-quoted names in positions where a string is likely, by token index.
  var likelyStrings: [Int] {
    indices(with: .column).filter { index in
      let before = syntax(at: index - 1)
      return tokens[index].isDoubleQuoted
        && (Self.comparisons.contains(before)
          || ["like", "glob", "regexp", "->", "->>"].contains(before) || isListItem(at: index))
    }
  }

  /// Whether the token is in an `IN` list, and only single tokens precede it there.
  func isListItem(at index: Int) -> Bool {
    var position = index - 1
    // The limit keeps the work linear for long lists.
    while syntax(at: position) == ",", index - position < 200 {
      position -= syntax(at: position - 2) == "-" ? 3 : 2
    }
    return syntax(at: position) == ","
      || (syntax(at: position) == "(" && syntax(at: position - 1) == "in")
  }
}
