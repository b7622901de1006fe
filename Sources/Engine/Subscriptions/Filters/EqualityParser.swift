// Finds the comparisons with constants that a record must satisfy to match a SQL condition.

/// The parser is conservative: it ignores each part that it does not fully recognize, which only makes more records
/// candidates. SQL workers have validated the condition, and still evaluate it for every candidate.
enum EqualityParser {
  /// For each field, the values of which it must have one.
  typealias Requirements = [IndexedField: Set<IndexedValue>]

  private enum Token: Equatable {
    case word(String), quotedName(String), text(String), symbol(String)

    var keyword: String? {
      switch self {
      case .word(let text), .symbol(let text): text.lowercased()
      case .quotedName, .text: nil
      }
    }
  }
  private typealias Tokens = ArraySlice<Token>

  private static let depthMax = 16
  /// Comments, subqueries and names in brackets would need a complete parser.
  private static let unsupported: Set<String?> = [
    "--", "/*", "[", "$", "\\", "select", "values", "with", "case",
  ]
  private static let notFields: Set = [
    "true", "false", "null", "current_date", "current_time", "current_timestamp", "rowid", "oid",
  ]

  static func requirements(of condition: String) -> Requirements {
    guard let tokens = tokens(of: condition),
      !tokens.contains(where: { unsupported.contains($0.keyword) })
    else { return [:] }
    return disjunction(tokens[...], depth: 0)
  }

  private static func tokens(of text: String) -> [Token]? {
    var rest = Array(text.utf8)[...]
    var tokens: [Token] = []
    while let first = rest.first {
      if first <= 32 {
        rest.removeFirst()
      } else if "'\"`".utf8.contains(first) {
        guard let content = quoted(&rest) else { return nil }
        tokens.append(first == UInt8(ascii: "'") ? .text(content) : .quotedName(content))
      } else {
        let word = rest.prefix(while: isWordByte)
        let symbol = ["->>", "->", "==", "--", "/*"].first { rest.starts(with: $0.utf8) }
        let count = word.isEmpty ? symbol?.utf8.count ?? 1 : word.count
        let text = String(decoding: rest.prefix(count), as: UTF8.self)
        tokens.append(word.isEmpty ? .symbol(text) : .word(text))
        rest.removeFirst(count)
      }
    }
    return tokens
  }

  /// Reads quoted text, in which a doubled quote stands for one.
  private static func quoted(_ rest: inout ArraySlice<UInt8>) -> String? {
    let quote = rest.removeFirst()
    var content: [UInt8] = []
    while let byte = rest.popFirst() {
      if byte == quote {
        guard rest.first == quote else { return String(decoding: content, as: UTF8.self) }
        rest.removeFirst()
      }
      content.append(byte)
    }
    return nil
  }

  private static func isWordByte(_ byte: UInt8) -> Bool {
    byte >= 128 || byte == UInt8(ascii: "_") || isDigit(byte) || isLetter(byte)
  }
  private static func isDigit(_ byte: UInt8) -> Bool { byte &- 48 < 10 }
  private static func isLetter(_ byte: UInt8) -> Bool { (byte | 32) &- 97 < 26 }

  /// Splits at the separators outside parentheses. Returns nothing if the parentheses are unbalanced.
  private static func split(_ tokens: Tokens, at separators: String...) -> [Tokens] {
    var parts: [Tokens] = []
    var (start, depth, openBetweens) = (tokens.startIndex, 0, 0)
    for index in tokens.indices {
      switch tokens[index].keyword {
      case "(": depth += 1
      case ")" where depth == 0: return []
      case ")": depth -= 1
      case "between" where depth == 0: openBetweens += 1
      case "and" where depth == 0 && openBetweens > 0: openBetweens -= 1
      case let keyword? where depth == 0 && openBetweens == 0 && separators.contains(keyword):
        parts.append(tokens[start..<index])
        start = index + 1
      default: break
      }
    }
    return depth == 0 ? parts + [tokens[start...]] : []
  }

  private static func insideParentheses(_ tokens: Tokens) -> Tokens? {
    tokens.first == .symbol("(") && tokens.last == .symbol(")")
      ? tokens.dropFirst().dropLast() : nil
  }

  private static func disjunction(_ tokens: Tokens, depth: Int) -> Requirements {
    let alternatives = split(tokens, at: "or").map { alternative in
      split(alternative, at: "and").reduce(into: Requirements()) { all, part in
        all.merge(term(part, depth: depth)) { $0.intersection($1) }
      }
    }
    var common = alternatives.first ?? [:]
    for alternative in alternatives.dropFirst() {
      for (field, values) in common { common[field] = alternative[field]?.union(values) }
    }
    return common
  }

  private static func term(_ tokens: Tokens, depth: Int) -> Requirements {
    if let inner = insideParentheses(tokens) {
      return depth < depthMax ? disjunction(inner, depth: depth + 1) : [:]
    }
    if case let sides = split(tokens, at: "=", "=="), sides.count == 2 {
      return comparison(sides[0], [sides[1]]) ?? comparison(sides[1], [sides[0]]) ?? [:]
    }
    let sides = split(tokens, at: "in")
    guard sides.count == 2, let list = insideParentheses(sides[1]) else { return [:] }
    return comparison(sides[0], split(list, at: ",")) ?? [:]
  }

  private static func comparison(_ operand: Tokens, _ constants: [Tokens]) -> Requirements? {
    let values = constants.compactMap(value)
    guard let field = field(operand), !values.isEmpty, values.count == constants.count,
      // A comparison with the key converts numbers to text.
      field != .key || values.allSatisfy(\.isText)
    else { return nil }
    return [field: Set(values)]
  }

  private static func value(_ tokens: Tokens) -> IndexedValue? {
    guard tokens.count == 1 else { return nil }
    switch tokens.first {
    // U+FFFD can equal invalid text in a record.
    case .text(let text) where !mayBeTime(text) && !text.unicodeScalars.contains("\u{fffd}"):
      return IndexedValue(text: Array(text.utf8))
    case .word(let digits): return Int64(digits).map { IndexedValue(number: Double($0)) }
    default: return nil
    }
  }

  private static let dateWords = Set(
    "jan feb mar apr may jun jul aug sep oct nov dec mon tue wed thu fri sat sun"
      .split(separator: " ").map { Array($0.utf8) })

  /// True for all text that `TimeText` accepts, because a time equals its other spellings.
  private static func mayBeTime(_ text: String) -> Bool {
    let bytes = Array(text.lowercased().utf8)
    let (digits, leading) = (bytes.count(where: isDigit), bytes.prefix(while: isDigit).count)
    let next = bytes.dropFirst(leading).first ?? 0
    if leading == 8, next == UInt8(ascii: "t") { return true }
    guard (5...8).contains(digits) || bytes.contains(UInt8(ascii: ":")) else { return false }
    return leading == 4 && "-/".utf8.contains(next)
      || dateWords.contains(Array(bytes.drop { !isLetter($0) }.prefix(3)))
  }

  /// Recognizes `name`, `name->'a'->>'b'`, `name->>'$.a.b'` and `json_extract(name, '$.a.b')`.
  private static func field(_ tokens: Tokens) -> IndexedField? {
    var parts = split(tokens, at: "->", "->>")
    if tokens.first?.keyword == "json_extract", let list = insideParentheses(tokens.dropFirst()) {
      parts = split(list, at: ",")
      guard parts.count == 2 else { return nil }
    } else if parts.count > 1, tokens.dropLast().last != .symbol("->>") {
      return nil
    }
    guard parts.allSatisfy({ $0.count == 1 }) else { return nil }
    var path: [String] = []
    for part in parts.dropFirst() {
      guard case .text(let text) = part.first else { return nil }
      path +=
        text.hasPrefix("$.")
        ? text.dropFirst(2).split(separator: ".", omittingEmptySubsequences: false).map(String.init)
        : [text]
    }
    guard path.allSatisfy(isPlainName) else { return nil }
    switch parts.first?.first {
    case .word("_key"): return path.isEmpty ? .key : nil
    case .word("_headers"): return path.count == 1 ? .header(path[0]) : nil
    case .word("_value"): return path.isEmpty ? nil : .member(path)
    case .word(let name), .quotedName(let name):
      return isPlainName(name) && !notFields.contains(name.lowercased())
        ? .member([name] + path) : nil
    default: return nil
    }
  }

  private static func isPlainName(_ name: String) -> Bool {
    name.utf8.first.map(isLetter) == true
      && name.utf8.allSatisfy { isLetter($0) || isDigit($0) || "_- ".utf8.contains($0) }
  }
}
