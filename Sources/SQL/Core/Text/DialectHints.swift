// Says what to write instead of the syntax of other databases.
import Wire

extension SyntaxTree {
  private static let precedingText = Set(
    words: "= == != <> is < <= > >= between like glob regexp -> ->>")

  /// The double-quoted names in positions where a string is likely, by token index.
  var likelyStrings: [Int] {
    let lists = expressions.filter { $0.kind == .membership }
    let items = Set(lists.flatMap { $0.children.dropFirst().map(\.token) })
    return columns.filter { !$0.isQualified }.map(\.token).filter {
      tokens[$0].isDoubleQuoted
        && (items.contains($0) || Self.precedingText.contains(text.syntax(at: $0 - 1)))
    }
  }

  /// The quoted form of each name such as `user-agent`, which SQL reads as a subtraction, by its parts.
  var dashedNames: [String: String] {
    var names: [String: String] = [:]
    var end = 0
    for start in columns.map(\.token) where start >= end && tokens[start].kind == .word {
      end = start + 1
      while text.syntax(at: end) == "-", end + 1 < tokens.count, tokens[end + 1].kind == .word,
        tokens[end - 1].range.upperBound + 1 == tokens[end + 1].range.lowerBound
      {
        end += 2
      }
      guard (3...15).contains(end - start) else { continue }
      let quoted = tokens[start..<end].map(\.text).joined().sqlQuoted + ", in double quotes"
      for part in tokens[start..<end] where part.kind == .word { names[part.text] = quoted }
    }
    return names
  }
}

extension SQLText {
  /// Returns advice for a syntax error at `index`, if the tokens around it belong to another dialect.
  func dialectHint(at index: Int) -> String? {
    func word(_ distance: Int) -> String {
      let position = index + distance
      guard position >= 0, !isAfterUserText(position) else { return "" }
      return tokens[position].kind == .parameter ? tokens[position].text : tokens[position].syntax
    }
    switch (word(-1), word(0)) {
    case (_, "show") where index == 0, (_, "list") where index == 0:
      return "To list the streams, use GET /v1/streams or `millrace streams list`."
    case (_, "describe") where index == 0:
      return "Streams have no schema. To see a stream's fields, use SELECT * FROM stream LIMIT 10."
    case ("in", _) where word(0) != "(": return Self.listNote
    case ("&", "&"): return "Use AND instead of &&."
    case (_, "rlike"), (_, "similar"): return "Use text ~ pattern."
    case (_, "#") where word(1).hasPrefix(">"), (_, "@") where word(1) == ">":
      return "Read nested values with x->>'$.a.b'."
    case (_, "?"): return "To test for a member, write x->'name' IS NOT NULL."
    case ("except", "all"), ("intersect", "all"): return "Only UNION supports ALL."
    case ("interval", _): return "Put the quantity in quotes, as in interval '1 hour'."
    case ("emit", _), (_, "emit"):
      return "Omit EMIT. A view or continuous query always emits its results. To follow a "
        + "statement, send it to /v1/sql?live=sse."
    case ("window", "tumbling"): return "Use GROUP BY tumble(_time, '1m')."
    case ("window", "hopping"), ("window", "session"):
      return #"Create a query with "window":{"size":"10m","every":"1m"} or {"gap":"30m"}."#
    case ("top", _) where word(-2) == "select": return "Use LIMIT."
    case ("qualify", _), (_, "qualify"):
      return "Compute row_number() OVER (...) in a subquery and filter on it, or use max_by()."
    case ("by", "all"): return "List the columns, by name or by number."
    case ("*", "exclude"), ("*", "except"):
      return "Name the fields, or use json_remove(_value, path)."
    case (_, "(") where word(-2) == "lateral": return "Omit LATERAL."
    case (",", "from")
    where clause == .statement && !isAfterUserText(index + 1) && ![",", "from"].contains(word(1)):
      return "Remove the comma before FROM."
    case (_, "form"): return "Did you mean FROM instead of \(tokens[index].text)?"
    default: return nil
    }
  }
}
