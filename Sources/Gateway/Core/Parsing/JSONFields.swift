// Validates the fields of a JSON object in a request. Each error includes the JSON pointer of the field.
import Wire

package struct JSONFields {
  /// The JSON pointer of this object, which is empty for the root.
  package let pointer: String
  private let members: JSONObject

  /// - Parameter known: The allowed field names, or nil to allow any.
  /// - Throws: `wrong_type` if `value` is not an object, or `unknown_field`.
  package init(_ value: JSONValue, at pointer: String = "", known: [String]?) throws(Problem) {
    guard case .object(let members) = value else {
      throw Self.wrongType(pointer, "an object", isNull: value == .null)
    }
    self.pointer = pointer
    self.members = members
    guard let known else { return }
    for (name, _) in members where !known.contains(name) {
      throw Self.unknown(Self.pointer(pointer, name), known: known)
    }
  }

  package static func pointer(_ parent: String, _ name: String) -> String {
    parent + JSONPointer(tokens: [name]).description
  }

  package static func unknown(_ pointer: String, known: [String]) -> Problem {
    Problem(
      .unknownField, "Unknown field \(pointer). Valid fields: \(known.joined(separator: ", ")).",
      facts: [("pointer", .text(pointer))])
  }

  package static func wrongType(_ pointer: String, _ expected: String, isNull: Bool = false)
    -> Problem
  {
    Problem(
      .wrongType,
      "\(pointer.isEmpty ? "The body" : pointer) must be \(expected)\(isNull ? ", not null" : "").",
      facts: [("pointer", .text(pointer))])
  }

  package static func badValue(_ pointer: String, _ reason: String) -> Problem {
    Problem(.badValue, "\(pointer): \(reason)", facts: [("pointer", .text(pointer))])
  }

  package static func duplicate(_ pointer: String) -> Problem {
    Problem(.badJSON, "\(pointer) appears more than once.", facts: [("pointer", .text(pointer))])
  }

  package func forEach(
    _ body: (_ name: String, _ value: JSONValue, _ pointer: String) throws(Problem) -> Void
  ) throws(Problem) {
    for (name, value) in members { try body(name, value, Self.pointer(pointer, name)) }
  }

  package subscript(name: String) -> JSONValue? { members[name] }

  /// Returns a nested object. Like the other accessors, this returns nil if the field is absent.
  package func object(_ name: String, known: [String]?) throws(Problem) -> JSONFields? {
    guard let value = self[name] else { return nil }
    return try JSONFields(value, at: Self.pointer(pointer, name), known: known)
  }

  package func text(_ name: String) throws(Problem) -> String? {
    guard let value = self[name] else { return nil }
    guard case .string(let text) = value else {
      throw Self.wrongType(Self.pointer(pointer, name), "a string", isNull: value == .null)
    }
    return text
  }

  package func flag(_ name: String) throws(Problem) -> Bool? {
    guard let value = self[name] else { return nil }
    guard case .bool(let flag) = value else {
      throw Self.wrongType(Self.pointer(pointer, name), "true or false", isNull: value == .null)
    }
    return flag
  }

  package func integer(_ name: String, in range: ClosedRange<Int>) throws(Problem) -> Int? {
    guard let value = self[name] else { return nil }
    let pointer = Self.pointer(pointer, name)
    guard case .integer(let number) = value else {
      throw Self.wrongType(pointer, "an integer", isNull: value == .null)
    }
    guard range.contains(Int(number)) else {
      throw Self.badValue(
        pointer, "the value must be an integer from \(range.lowerBound) to \(range.upperBound).")
    }
    return Int(number)
  }

  /// Parses a positive size that is given as a string, or null.
  package func bytesOrNull(_ name: String) throws(Problem) -> Field<Int?> {
    guard let value = self[name] else { return .absent }
    if value == .null { return .set(nil) }
    let pointer = Self.pointer(pointer, name)
    guard case .string(let text) = value else {
      throw Self.wrongType(
        pointer, "a string such as \"10GiB\" or \"1000000\" (bytes), or null")
    }
    guard let bytes = Int(decimal: text) ?? ByteCount.parse(text), bytes > 0 else {
      throw Self.badValue(
        pointer,
        "the value must be a positive size such as \"10GiB\", or a number of bytes such as "
          + "\"1000000\".")
    }
    return .set(bytes)
  }

  /// Parses a positive duration such as `"7d"`, or null.
  package func durationOrNull(_ name: String) throws(Problem) -> Field<Duration?> {
    guard let value = self[name] else { return .absent }
    if value == .null { return .set(nil) }
    let pointer = Self.pointer(pointer, name)
    guard case .string(let text) = value else {
      throw Self.wrongType(pointer, "a duration such as \"7d\", or null")
    }
    guard let duration = DurationText.parse(text), duration > .zero else {
      throw Self.badValue(
        pointer,
        "the value must be a positive duration such as \"500ms\", \"30s\", \"12h\" or \"7d\".")
    }
    return .set(duration)
  }

  package func duration(_ name: String, in range: ClosedRange<Duration>) throws(Problem)
    -> Duration?
  {
    guard let value = self[name] else { return nil }
    return try Self.duration(value, at: Self.pointer(pointer, name), in: range)
  }

  package func durations(
    _ name: String, in range: ClosedRange<Duration>, countMax: Int
  ) throws(Problem) -> [Duration]? {
    guard let value = self[name] else { return nil }
    let pointer = Self.pointer(pointer, name)
    guard case .array(let elements) = value else {
      throw Self.wrongType(pointer, "an array of durations", isNull: value == .null)
    }
    guard elements.count <= countMax else {
      throw Self.badValue(pointer, "the array can have at most \(countMax) durations.")
    }
    var durations: [Duration] = []
    for (index, element) in elements.enumerated() {
      durations.append(try Self.duration(element, at: "\(pointer)/\(index)", in: range))
    }
    return durations
  }

  package static func duration(
    _ value: JSONValue, at pointer: String, in range: ClosedRange<Duration>
  ) throws(Problem) -> Duration {
    guard case .string(let text) = value else {
      throw wrongType(pointer, "a duration such as \"30s\"", isNull: value == .null)
    }
    guard let duration = DurationText.parse(text), range.contains(duration) else {
      throw badValue(
        pointer,
        "the value must be a duration from \(DurationText.format(range.lowerBound)) to "
          + "\(DurationText.format(range.upperBound)), such as \"30s\".")
    }
    return duration
  }

  package func choice<Choice: RawRepresentable<String> & CaseIterable>(
    _ name: String, of type: Choice.Type
  ) throws(Problem) -> Choice? {
    guard let text = try text(name) else { return nil }
    guard let choice = Choice(rawValue: text) else {
      let choices = Choice.allCases.map(\.rawValue).joined(separator: ", ")
      throw Self.badValue(Self.pointer(pointer, name), "the value must be one of \(choices).")
    }
    return choice
  }

  /// Parses a resource name.
  /// - Parameter allowsSystemStream: Also accepts names such as `_audit`, for streams that are only read.
  package func name(_ name: String, allowsSystemStream: Bool = false) throws(Problem) -> String? {
    guard let text = try text(name) else { return nil }
    guard allowsSystemStream ? ResourceName.isReadableStream(text) : ResourceName.isValid(text)
    else {
      throw Self.badValue(
        Self.pointer(pointer, name),
        ResourceName.rule)
    }
    return text
  }
}
