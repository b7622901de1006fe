// Splits SQL text into tokens by SQLite's rules, with PostgreSQL's `::` and `ARRAY[...]`.

package struct SQLToken {
  package enum Kind {
    /// A keyword or an unquoted name.
    case word
    /// A name in double quotes, backticks or brackets.
    case quotedName
    case string, number, blob, parameter, symbol
    /// A quote or comment that is not closed.
    case unterminated
  }

  package var kind: Kind
  /// The token's bytes in the text.
  package var range: Range<Int>
  /// The text without quotes and quote escapes.
  package var text: String
  /// The lowercase form of a word, or the text of a symbol. It is empty for other kinds.
  package var syntax = ""
  package var isDoubleQuoted = false

  package init(
    kind: Kind, range: Range<Int>, text: String, syntax: String = "", isDoubleQuoted: Bool = false
  ) {
    (self.kind, self.range, self.text) = (kind, range, text)
    (self.syntax, self.isDoubleQuoted) = (syntax, isDoubleQuoted)
  }

  package var isName: Bool { kind == .word || kind == .quotedName }
  package var startsQuery: Bool { syntax == "select" || syntax == "with" || syntax == "values" }

  /// Returns the tokens of `bytes`, without whitespace and comments.
  package static func all(in bytes: [UInt8]) -> [SQLToken] {
    var tokenizer = Tokenizer(bytes: bytes)
    var tokens: [SQLToken] = []
    while let token = tokenizer.next(after: tokens.last?.syntax) { tokens.append(token) }
    return tokens
  }
}

private struct Tokenizer {
  let bytes: [UInt8]
  var position = 0

  private static let longSymbols = [
    "->>", "->", "<=", ">=", "<>", "!=", "==", "||", "<<", ">>", "::",
  ]

  mutating func next(after previous: String?) -> SQLToken? {
    guard skipSpaceAndComments() else {
      defer { position = bytes.count }
      return SQLToken(kind: .unterminated, range: position..<bytes.count, text: "/*")
    }
    guard position < bytes.count else { return nil }
    let start = position
    let kind: SQLToken.Kind
    switch Unicode.Scalar(bytes[position]) {
    case "'": return quoted(.string, from: start, until: "'")
    case "\"": return quoted(.quotedName, from: start, until: "\"")
    case "`": return quoted(.quotedName, from: start, until: "`")
    case "[" where previous != "array": return quoted(.quotedName, from: start, until: "]")
    case "x" where peek(1) == "'", "X" where peek(1) == "'":
      position += 1
      return quoted(.blob, from: start, until: "'")
    case "0"..."9",
      "." where isDigit(1):
      skipNumber()
      kind = .number
    case "?", "@", "$", "#",
      ":" where peek(1) != ":":
      position += 1
      skipWord()
      kind = .parameter
    case _ where bytes[position].isSQLNameByte:
      skipWord()
      kind = .word
    default:
      let rest = bytes[position...]
      position += Self.longSymbols.first { rest.starts(with: $0.utf8) }?.utf8.count ?? 1
      kind = .symbol
    }
    let text = String(decoding: bytes[start..<position], as: UTF8.self)
    let syntax = kind == .word || kind == .symbol ? text.asciiLowercased : ""
    return SQLToken(kind: kind, range: start..<position, text: text, syntax: syntax)
  }

  private func peek(_ distance: Int) -> Unicode.Scalar {
    Unicode.Scalar(position + distance < bytes.count ? bytes[position + distance] : 0)
  }

  private func isDigit(_ distance: Int) -> Bool { ("0"..."9").contains(peek(distance)) }

  /// Returns false, and stops at its start, if a comment is not closed.
  private mutating func skipSpaceAndComments() -> Bool {
    while true {
      switch (peek(0), peek(1)) {
      case (" ", _), ("\t", _), ("\n", _), ("\r", _), ("\u{c}", _):
        position += 1
        // SQLite accepts a vertical tab only after other whitespace.
        while peek(0) == "\u{b}" { position += 1 }
      case ("\u{ef}", "\u{bb}") where peek(2) == "\u{bf}":
        position += 3  // A byte order mark
      case ("-", "-"):
        while position < bytes.count, peek(0) != "\n" { position += 1 }
      case ("/", "*"):
        var length = 2
        while peek(length) != "*" || peek(length + 1) != "/" {
          guard position + length < bytes.count else { return false }
          length += 1
        }
        position += length + 2
      default:
        return true
      }
    }
  }

  private mutating func skipWord() {
    while position < bytes.count, bytes[position].isSQLNameByte { position += 1 }
  }

  private mutating func skipNumber() {
    while isDigit(0) { position += 1 }
    if peek(0) == "." { position += 1 }
    while isDigit(0) { position += 1 }
    if peek(0) == "e" || peek(0) == "E", peek(1) == "+" || peek(1) == "-", isDigit(2) {
      position += 2
    }
    skipWord()
  }

  private mutating func quoted(
    _ kind: SQLToken.Kind, from start: Int, until close: Unicode.Scalar
  ) -> SQLToken {
    var content: [UInt8] = []
    position += 1
    while position < bytes.count {
      if peek(0) == close {
        position += 1
        guard peek(0) == close, close != "]", kind != .blob else {
          return SQLToken(
            kind: kind, range: start..<position, text: String(decoding: content, as: UTF8.self),
            isDoubleQuoted: close == "\"")
        }
      }
      content.append(bytes[position])
      position += 1
    }
    return SQLToken(kind: .unterminated, range: start..<position, text: String(close))
  }
}

extension UInt8 {
  /// Whether the byte can be part of an unquoted name.
  package var isSQLNameByte: Bool {
    switch Unicode.Scalar(self) {
    case "a"..."z", "A"..."Z", "0"..."9", "_", "$", "\u{80}"...: true
    default: false
    }
  }
}

extension String {
  /// The form in which SQLite compares names.
  package var asciiLowercased: String {
    String(decoding: utf8.map { $0 &- 65 < 26 ? $0 | 0x20 : $0 }, as: UTF8.self)
  }

  /// The text as a quoted SQL name.
  package var sqlQuoted: String {
    let escaped = utf8.flatMap { $0 == UInt8(ascii: "\"") ? [$0, $0] : [$0] }
    return "\"" + String(decoding: escaped, as: UTF8.self) + "\""
  }

  /// The text as a SQL literal.
  package var sqlLiteral: String {
    let escaped = utf8.flatMap { $0 == UInt8(ascii: "'") ? [$0, $0] : [$0] }
    return "'" + String(decoding: escaped, as: UTF8.self) + "'"
  }

  /// Returns the text after `prefix`, or nil if it does not start with `prefix`.
  package func removing(prefix: String) -> String? {
    guard utf8.starts(with: prefix.utf8) else { return nil }
    return String(decoding: utf8.dropFirst(prefix.utf8.count), as: UTF8.self)
  }
}
