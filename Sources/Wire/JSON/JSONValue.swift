// A JSON tree for the control plane, such as admin requests, problem documents and catalog entries.

/// A JSON value. Objects keep the order of their members.
public indirect enum JSONValue: Equatable, Sendable {
  case null
  case bool(Bool)
  case integer(Int64)
  /// Must be finite, because JSON cannot represent infinity or NaN.
  case real(Double)
  case string(String)
  case array([JSONValue])
  case object(JSONObject)

  /// Returns an object with these members in this order.
  public static func members(_ members: KeyValuePairs<String, JSONValue>) -> JSONValue {
    .object(JSONObject(members.map { ($0.key, $0.value) }))
  }

  public var isNull: Bool { self == .null }
  public var asBool: Bool? { if case .bool(let value) = self { value } else { nil } }
  public var asInteger: Int64? { if case .integer(let value) = self { value } else { nil } }
  /// Also converts an integer.
  public var asReal: Double? {
    switch self {
    case .real(let value): value
    case .integer(let value): Double(value)
    default: nil
    }
  }
  public var asString: String? { if case .string(let value) = self { value } else { nil } }
  public var asArray: [JSONValue]? { if case .array(let value) = self { value } else { nil } }
  public var asObject: JSONObject? { if case .object(let value) = self { value } else { nil } }

  /// The member with this name, or nil if there is none or the value is not an object.
  public subscript(name: String) -> JSONValue? { asObject?[name] }

  /// The element at `index`, or nil if there is none or the value is not an array.
  public subscript(index: Int) -> JSONValue? {
    guard case .array(let elements) = self, elements.indices.contains(index) else { return nil }
    return elements[index]
  }

  /// The name of the value's JSON type.
  public var kind: String {
    switch self {
    case .null: "null"
    case .bool: "boolean"
    case .integer, .real: "number"
    case .string: "string"
    case .array: "array"
    case .object: "object"
    }
  }
}

/// The members of an object, in order and with unique names.
public struct JSONObject: Sendable, Sequence, ExpressibleByDictionaryLiteral {
  public private(set) var members: [(name: String, value: JSONValue)] = []

  public init() {}

  /// Traps if a name is repeated.
  public init(_ members: [(String, JSONValue)]) {
    self.members.reserveCapacity(members.count)
    for (name, value) in members { append(name, value) }
  }

  public init(dictionaryLiteral elements: (String, JSONValue)...) { self.init(elements) }

  public var count: Int { members.count }
  public var isEmpty: Bool { members.isEmpty }
  public var names: [String] { members.map(\.name) }

  /// Assigning replaces an existing member in its position, or appends a new one. Assigning nil removes the member,
  /// whereas `.null` is an ordinary value.
  public subscript(name: String) -> JSONValue? {
    get { members.first { $0.name == name }?.value }
    set {
      let index = members.firstIndex { $0.name == name }
      switch (index, newValue) {
      case (let index?, let value?): members[index].value = value
      case (let index?, nil): members.remove(at: index)
      case (nil, let value?): members.append((name, value))
      case (nil, nil): break
      }
    }
  }

  public func makeIterator() -> some IteratorProtocol<(name: String, value: JSONValue)> {
    members.makeIterator()
  }

  /// The caller guarantees unique names. Checking them here would take quadratic time.
  init(unique members: [(name: String, value: JSONValue)]) { self.members = members }

  private mutating func append(_ name: String, _ value: JSONValue) {
    precondition(self[name] == nil, "duplicate member \(name)")
    members.append((name, value))
  }
}

/// Equality ignores the order of members.
extension JSONObject: Equatable {
  public static func == (left: JSONObject, right: JSONObject) -> Bool {
    guard left.count == right.count else { return false }
    if zip(left.members, right.members).allSatisfy({ $0.name == $1.name && $0.value == $1.value }) {
      return true
    }
    let others = Dictionary(
      right.members.map { ($0.name, $0.value) }, uniquingKeysWith: { first, _ in first })
    return left.members.allSatisfy { others[$0.name] == $0.value }
  }
}

extension JSONValue: ExpressibleByNilLiteral, ExpressibleByBooleanLiteral,
  ExpressibleByIntegerLiteral, ExpressibleByFloatLiteral, ExpressibleByStringInterpolation,
  ExpressibleByArrayLiteral, ExpressibleByDictionaryLiteral
{
  public init(nilLiteral: ()) { self = .null }
  public init(booleanLiteral value: Bool) { self = .bool(value) }
  public init(integerLiteral value: Int64) { self = .integer(value) }
  public init(floatLiteral value: Double) { self = .real(value) }
  public init(stringLiteral value: String) { self = .string(value) }
  public init(arrayLiteral elements: JSONValue...) { self = .array(elements) }
  public init(dictionaryLiteral elements: (String, JSONValue)...) {
    self = .object(JSONObject(elements))
  }
}

// MARK: - Merge patches

extension JSONValue {
  /// Applies a JSON merge patch (RFC 7396). Members of `patch` replace those of this value, and null removes one. A
  /// patch that is not an object replaces the entire value. For example, `{"a":"b","c":1}` patched with
  /// `{"a":null,"d":2}` is `{"c":1,"d":2}`.
  public func merging(_ patch: JSONValue) -> JSONValue {
    guard case .object(let changes) = patch else { return patch }
    var merged = asObject ?? JSONObject()
    for (name, change) in changes {
      // A plain `nil` would be ambiguous, because it is also the literal for `.null`.
      merged[name] = change.isNull ? .none : .some((merged[name] ?? .null).merging(change))
    }
    return .object(merged)
  }
}
