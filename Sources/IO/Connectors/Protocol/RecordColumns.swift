// Infers a schema from a stream's records, for destinations that require one.
import RunJournals
import Wire

/// The schema only grows, because destinations drop the columns that a schema omits.
package struct RecordColumns: Equatable {
  private struct Kinds: OptionSet {
    var rawValue: UInt8
    static let string = Kinds(rawValue: 1)
    static let integer = Kinds(rawValue: 2)
    static let number = Kinds(rawValue: 4)
    static let boolean = Kinds(rawValue: 8)
    static let object = Kinds(rawValue: 16)
    static let array = Kinds(rawValue: 32)
    static let names: [(Kinds, String)] = [
      (.string, "string"), (.integer, "integer"), (.number, "number"), (.boolean, "boolean"),
      (.object, "object"), (.array, "array"),
    ]
  }

  /// Limits records that use data as field names. Most databases allow no more columns than this.
  private static let countMax = 1000
  private static let nameBytesMax = 1024

  private var kinds: [String: Kinds] = [:]
  /// The form that is stored in a checkpoint: `{"id":"integer","note":"string object"}`.
  private(set) var document = JSONObject()

  package init() {}

  /// Whether the column limit has been reached.
  var isFull: Bool { kinds.count >= Self.countMax }

  /// Adds the fields of a record, in the form in which `SinkEncoder` writes it.
  /// - Returns: Whether the schema changed.
  mutating func add(_ record: RecordView) -> Bool {
    var isNew = false
    guard record.contentType == nil, record.value.first == UInt8(ascii: "{") else {
      if record.key != nil { isNew = add("key", .string) }
      guard record.contentType != nil else { return add("value", Self.kind(record.value)) || isNew }
      let hasType = add("content_type", .string)
      let hasValue = add("value_base64", .string)
      return record.labelledObject.map { add(membersOf: $0) } == true || hasValue || hasType
        || isNew
    }
    return add(membersOf: record.value)
  }

  private mutating func add(membersOf object: UnsafeRawBufferPointer) -> Bool {
    var isNew = false
    JSONScanner.forEachMember(in: object) { name, range in
      let value = UnsafeRawBufferPointer(rebasing: object[range])
      if add(name, Self.kind(value)) { isNew = true }
      return true
    }
    return isNew
  }

  /// Returns the type of a validated JSON value. Null has no type, because every column accepts it.
  private static func kind(_ value: UnsafeRawBufferPointer) -> Kinds {
    switch value.first {
    case UInt8(ascii: "\""): .string
    case UInt8(ascii: "{"): .object
    case UInt8(ascii: "["): .array
    case UInt8(ascii: "t"), UInt8(ascii: "f"): .boolean
    case UInt8(ascii: "n"), nil: []
    default: value.contains { ".eE".utf8.contains($0) } ? .number : .integer
    }
  }

  private mutating func add(_ name: String, _ kind: Kinds) -> Bool {
    guard !kind.isEmpty else { return false }
    let known = kinds[name]
    if let known, known.contains(kind) || kind == .integer && known.contains(.number) {
      return false
    }
    guard known != nil || !isFull && name.utf8.count <= Self.nameBytesMax else { return false }
    var all = (known ?? []).union(kind)
    if all.contains(.number) { all.remove(.integer) }
    kinds[name] = all
    document[name] = .string(
      Kinds.names.filter { all.contains($0.0) }.map(\.1).joined(separator: " "))
    return true
  }

  /// Parses a `document`. Returns nil for any other value.
  init?(_ document: JSONValue) {
    guard case .object(let members) = document else { return nil }
    for (name, value) in members {
      let words = value.asString?.split(separator: " ") ?? []
      let found = words.compactMap { word in Kinds.names.first { $0.1 == word }?.0 }
      guard !found.isEmpty, found.count == words.count else { return nil }
      kinds[name] = Kinds(found)
    }
    self.document = members
  }

  /// - Parameter key: The primary key's paths, which get columns even if no record had them.
  package func schema(key: [[String]]) -> JSONValue {
    var properties = JSONObject()
    for (name, types) in document {
      let types = types.asString?.split(separator: " ").map(String.init) ?? []
      properties[name] = ["type": .texts(["null"] + types)]
    }
    for name in key.compactMap(\.first) where properties[name] == nil {
      properties[name] = ["type": ["null", "string"]]
    }
    return ["type": "object", "properties": .object(properties)]
  }
}
