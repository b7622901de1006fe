// The user's SQL text, the rewritten form that SQLite compiles, and the mapping of positions between them.
import Wire

package struct SQLText {
  /// An unquoted stream name such as `shop.new-orders` is a single token of the kind `quotedName`.
  package let tokens: [SQLToken]
  let clause: SQLError.Clause
  let bytes: [UInt8]
  /// The bytes that the user wrote. The others wrap an expression in a statement.
  private let userRange: Range<Int>
  /// Set if binding has changed the text: the user's bytes, and the offset in them from which each byte derives.
  private var origin: (bytes: [UInt8], offsets: [Int32])?
  /// Whether a user has just sent the text, so that a mistake in it is an error.
  var rejectsMistakes = false
  /// See `BoundStatement.resultSchema`.
  var resultSchema: String?
  /// New text for tokens, by their index.
  private var replacements: [Int: String] = [:]
  /// The text before some of the replaced tokens.
  private var qualifiers: [Int: String] = [:]
  /// The names by which SQLite knows tokens that `distinguish` renamed.
  private var internalNames: [Int: String] = [:]

  /// A Unicode noncharacter, which marks internal names and is rejected in the user's.
  static let marker = Unicode.Scalar(0xfdd0 as UInt16).unsafelyUnwrapped

  package init(_ text: String, in clause: SQLError.Clause, prefix: String = "", suffix: String = "")
  {
    self.clause = clause
    bytes = Array(prefix.utf8) + text.utf8 + suffix.utf8
    userRange = prefix.utf8.count..<(bytes.count - suffix.utf8.count)
    let (tokens, streams) = SQLToken.all(in: bytes).joiningStreamNames()
    self.tokens = tokens
    for index in streams { replacements[index] = tokens[index].text.sqlQuoted }
  }

  /// Returns the result of binding, which has the same prefix and suffix. Its errors point into this text.
  /// - Parameter offsets: For each byte of `bound`, its origin in this text.
  func replaced(by bound: [UInt8], offsets: [Int32]) -> SQLText {
    let range = userRange.lowerBound..<bound.count - (bytes.count - userRange.upperBound)
    let parts = [bound[range], bound[..<range.lowerBound], bound[range.upperBound...]].map {
      String(decoding: $0, as: UTF8.self)
    }
    var text = SQLText(parts[0], in: clause, prefix: parts[1], suffix: parts[2])
    text.origin = (Array(bytes[..<userRange.upperBound]), offsets)
    return text
  }

  /// Returns the `syntax` of the token at `index`, or "" if there is none.
  package func syntax(at index: Int) -> String {
    tokens.indices.contains(index) ? tokens[index].syntax : ""
  }

  /// The indices of the tokens that the user wrote.
  var userTokens: [Int] {
    tokens.indices.filter { userRange.contains(tokens[$0].range.lowerBound) }
  }

  /// The text for SQLite.
  package var rewritten: [UInt8] {
    var result: [UInt8] = []
    var position = 0
    for (index, text) in replacements.ordered(by: { $0.key < $1.key }) {
      result += bytes[position..<tokens[index].range.lowerBound]
      result += ((qualifiers[index] ?? "") + text).utf8
      position = tokens[index].range.upperBound
    }
    return result + bytes[position...]
  }

  package mutating func replace(_ index: Int, with text: String) { replacements[index] = text }

  /// Removes what `qualify` added from the name of a result column.
  package func withoutQualifiers(_ name: String) -> String {
    Set(qualifiers.values).reduce(name) { $0.replacing($1, with: "") }
  }

  /// Puts the name of a table before a column. An empty comment tells it from one that the user wrote.
  /// - Parameter table: The table's name, or the closing parenthesis of a subquery that has none and receives one.
  mutating func qualify(_ index: Int, with table: Int) {
    let isUnnamed = tokens[table].syntax == ")"
    let name = (isUnnamed ? "subquery at \(table)" : internalName(table)).sqlQuoted
    if isUnnamed { replacements[table] = ") AS \(name) " }
    qualifiers[index] = name + "./**/"
    replacements[index] = replacements[index] ?? source(of: index..<index + 1)
  }

  /// Returns the original text from the first to the last of these tokens.
  package func source(of range: Range<Int>) -> String {
    guard let first = range.first, let last = range.last else { return "" }
    return String(
      decoding: bytes[tokens[first].range.lowerBound..<tokens[last].range.upperBound], as: UTF8.self
    )
  }

  /// Appends `number` to a name, so that SQLite, which ignores case, tells it from other spellings.
  mutating func distinguish(_ index: Int, number: Int) {
    let token = tokens[index]
    let name = "\(token.text)\(Self.marker)\(number)\(Self.marker)"
    internalNames[index] = name
    replacements[index] = token.kind == .word ? name : name.sqlQuoted
  }

  func internalName(_ index: Int) -> String { internalNames[index] ?? tokens[index].text }

  /// Removes what `distinguish` appended from a column name or message of SQLite.
  package static func restoringNames(in text: String) -> String {
    let parts = text.unicodeScalars.split(separator: marker, omittingEmptySubsequences: false)
    return stride(from: 0, to: parts.count, by: 2).map { String(parts[$0]) }.joined()
  }

  /// Returns the token at a byte offset of `rewritten`.
  package func token(atRewrittenOffset offset: Int) -> Int? {
    var growth = 0
    return tokens.indices.first { index in
      let range = tokens[index].range
      growth += replacements[index].map { $0.utf8.count - range.count } ?? 0
      growth += qualifiers[index]?.utf8.count ?? 0
      return offset < range.upperBound + growth
    }
  }

  /// Whether a token follows the user's text.
  func isAfterUserText(_ index: Int) -> Bool {
    index >= tokens.count || tokens[index].range.lowerBound >= userRange.upperBound
  }

  /// Returns the position of a token in the user's text, in Unicode scalars.
  func position(of index: Int) -> Int {
    let offset = index < tokens.count ? tokens[index].range.lowerBound : bytes.count
    var (written, end) = (bytes[userRange], offset)
    if let origin {
      written = origin.bytes[userRange.lowerBound...]
      end = offset < origin.offsets.count ? Int(origin.offsets[offset]) : .max
    }
    return written.prefix(max(0, end - userRange.lowerBound)).count { !UTF8.isContinuation($0) }
  }

  package func error(_ message: String, at index: Int?) -> SQLError {
    SQLError(.invalid, message, in: clause, at: index.map(position))
  }

  /// Rejects text that SQLite would read differently from how it appears.
  func checkTokens() throws(SQLError) {
    if let end = bytes[userRange].firstIndex(of: 0) {
      let position = bytes[userRange.lowerBound..<end].count { !UTF8.isContinuation($0) }
      throw SQLError(
        .invalid, "SQL cannot contain a NUL character. Use char(0).", in: clause, at: position)
    }
    for (index, token) in tokens.enumerated() {
      if token.kind == .unterminated {
        let message =
          token.text == "/*"
          ? "The comment is not closed." : "The closing \(token.text) is missing."
        throw error(message, at: index)
      }
      if token.text.unicodeScalars.contains(Self.marker) {
        throw error("SQL cannot contain the noncharacter U+FDD0. Use char(64976).", at: index)
      }
      if token.kind == .word, let first = token.text.unicodeScalars.first,
        "‘’“”".unicodeScalars.contains(first)
      {
        throw error(
          "\(first) is a typographic quote. Write text in ' and names in \".", at: index)
      }
      if isSubscript(index) {
        throw error(
          "Square brackets do not select an element. Write items->>0 or items->>'$[0].name'.",
          at: index)
      }
    }
  }

  /// Whether the token is the `[0]` of `tags[0]`, which SQLite would read as an alias.
  private func isSubscript(_ index: Int) -> Bool {
    let token = tokens[index]
    guard index > 0, token.kind == .quotedName, !token.text.isEmpty,
      bytes[token.range.lowerBound] == UInt8(ascii: "["), case let before = tokens[index - 1],
      before.range.upperBound == token.range.lowerBound
    else { return false }
    return before.kind == .symbol
      ? before.syntax == ")"
      : !SyntaxParser.reservedWords.contains(before.syntax) && before.syntax != "by"
  }
}
