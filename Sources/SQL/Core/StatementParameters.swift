// Binds the parameters of a statement from a JSON object or array.
import CSQLite
import Wire

package struct StatementParameters {
  /// The JSON text of each value, by its name without a prefix.
  private var named: [String: [UInt8]] = [:]
  private var positional: [[UInt8]] = []

  init(json: [UInt8]?) throws(SQLError) {
    guard let json else { return }
    let isValid = json.withUnsafeBytes { bytes in
      guard (try? JSONScanner.value(bytes)) != nil, var members = JSONMembers(bytes) else {
        return false
      }
      while let member = members.next() {
        if members.isObject {
          named[Self.withoutPrefix(member.withName { $0.string })] = Self.oneLine(member.value)
        } else {
          positional.append(Self.oneLine(member.value))
        }
      }
      return true
    }
    guard isValid else {
      throw SQLError(.invalid, "The parameters must be a JSON object or array.")
    }
  }

  /// Returns the number that SQLite gives each parameter, by the index of its token.
  package static func numbers(in tokens: [SQLToken]) -> [Int: Int] {
    var numbers: [Int: Int] = [:]
    var ofName: [String: Int] = [:]
    var highest = 0
    for (index, token) in tokens.enumerated() where token.kind == .parameter {
      let written = token.text.removing(prefix: "?").flatMap { UInt32($0) }.map { Int($0) }
      let number = written ?? ofName[token.text] ?? highest + 1
      if token.text != "?" { ofName[token.text] = number }
      numbers[index] = number
      highest = max(highest, number)
    }
    return numbers
  }

  /// Returns the kinds of the parameters that are text or numbers, both by name and as `?N`.
  func kinds(in tokens: [SQLToken]) -> [String: ValueKind] {
    var kinds: [String: ValueKind] = [:]
    for (index, number) in Self.numbers(in: tokens) where kinds["?\(number)"] == nil {
      let name = tokens[index].text == "?" ? "?\(number)" : tokens[index].text
      value(named: name, at: number - 1)?.withUnsafeBytes { json in
        SQLValue.decoding(json: json) { value in
          if case .text(let text) = value { kinds[name] = ValueKind(text: text.string) }
          if value.number != nil { kinds[name] = .number }
        }
      }
      kinds["?\(number)"] = kinds[name]
    }
    return kinds
  }

  package func value(named name: String?, at index: Int) -> [UInt8]? {
    // SQLite numbers `$2` by its first use, like any other name.
    let position = name.flatMap { UInt16(Self.withoutPrefix($0)) }.map { Int($0) - 1 } ?? index
    return positional.indices.contains(position)
      ? positional[position] : name.flatMap { named[Self.withoutPrefix($0)] }
  }

  /// Throws if a parameter has no value, or if there are more positional values than parameters.
  /// - Parameters:
  ///   - derived: Receives the values instead. It numbers its parameters like `statement`.
  ///   - reserved: The names, without a prefix, of the parameters that the caller binds.
  func bind(
    to statement: CompiledStatement, derived: DerivedStatement? = nil, reserved: Set<String> = []
  ) throws(SQLError) {
    let target = derived?.handle ?? statement.handle
    let count = Int(sqlite3_bind_parameter_count(statement.handle))
    guard positional.count <= count else {
      throw SQLError(
        .invalid, "The statement has \(count) parameters, but \(positional.count) values were sent."
      )
    }
    let text = statement.text
    let firstUses = Dictionary(Self.numbers(in: text.tokens).map { ($1, $0) }) { min($0, $1) }
    for index in 0..<min(count, Int(sqlite3_bind_parameter_count(target))) {
      let name = sqlite3_bind_parameter_name(statement.handle, Int32(index + 1)).map {
        String(cString: $0)
      }
      if let name, reserved.contains(Self.withoutPrefix(name)) { continue }
      let label = name ?? "?\(index + 1)"
      let use = firstUses[index + 1]
      guard let value = value(named: name, at: index) else {
        let hint = label.hasPrefix("@") ? " For a field, write \(label.sqlQuoted)." : ""
        throw text.error(
          "The parameter \(label) has no value. Send it in `params`.\(hint)", at: use)
      }
      if value.first == UInt8(ascii: "["), let use,
        [-2, -1, 1].map({ text.syntax(at: use + $0) }) == ["in", "(", ")"]
      {
        throw text.error(
          "The parameter \(label) is an array, which IN would compare as one value. Write "
            + "IN (SELECT value FROM json_each(\(text.tokens[use].text))).", at: use)
      }
      if value.first == UInt8(ascii: "["), let use,
        statement.tree.expressions.contains(where: {
          $0.isComparison && $0.children[1].token == use
        })
      {
        statement.connection.notes.insert(
          "The parameter \(label) is an array, which never equals text or a number.")
      }
      // A number that is cast to a decimal keeps all of its digits as text.
      let isDecimal =
        use.map { [1, 2].map($0.advanced).map(text.syntax) } == ["as", "numeric"]
      if !isDecimal, statement.connection.isExact, statement.hasDecimals, Self.isRounded(value) {
        throw text.error(
          "The parameter \(label) has too many digits. Write CAST(\(label) AS numeric).",
          at: use)
      }
      let status = value.withUnsafeBytes { json in
        SQLValue.decoding(json: json) { value in
          let isLong =
            isDecimal && statement.connection.isExact
            && (value.isFloating || Self.isRounded(Array(json)))
          return (isLong ? .text(json) : value).bind(to: target, at: index + 1)
        }
      }
      guard status == SQLITE_OK else { throw statement.connection.takeError(status: status) }
    }
  }

  /// Whether the JSON is a number with a fraction that its real does not identify.
  private static func isRounded(_ json: [UInt8]) -> Bool {
    json.withUnsafeBytes { json in
      SQLValue.decoding(json: json) { value in
        guard case .real = value else { return false }
        return DecimalDigits(value)?.key != DecimalDigits(json)?.key
      }
    }
  }

  private static func withoutPrefix(_ name: String) -> String {
    [":", "@", "$", "?"].lazy.compactMap(name.removing).first ?? name
  }

  /// Line breaks can occur only between the tokens of valid JSON.
  private static func oneLine(_ json: RawBytes) -> [UInt8] {
    json.map { $0 == 0x0a || $0 == 0x0d ? 0x20 : $0 }
  }
}
