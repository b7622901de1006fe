// Checks records against the columns that a user has declared, and derives their keys.
import Glibc
import Wire

package final class RecordRules: Sendable {
  /// One bit of `ColumnSet` stands for each column.
  package static let columnsMax = 1024
  private typealias ColumnSet = SIMD16<UInt64>

  package enum Mismatch: Error {
    case notObject
    case unknownField(String)
    /// A required field is absent or null.
    case missing(DeclaredColumn)
    case wrongValue(DeclaredColumn, FieldType)
  }

  /// What the check needs of a column. It has no references, so that reading it costs no retain.
  private struct Rule {
    let name: Range<Int>
    let type: FieldType
    let isRequired: Bool
    let isKey: Bool
  }

  package let columns: [DeclaredColumn]
  private let rules: [Rule]
  /// The names of all columns, which `Rule.name` refers to.
  private let names: [UInt8]
  private let indexByHash: [UInt64: Int]
  /// The hashes of each enum's values.
  private let labelHashes: [Set<UInt64>]
  private let required: ColumnSet
  private let keyFields: [JSONPointer]

  package var hasKey: Bool { !keyFields.isEmpty }

  init(_ columns: [DeclaredColumn], required requiredNames: Set<String>) {
    var (names, rules, required) = ([UInt8](), [Rule](), ColumnSet())
    for (index, column) in columns.enumerated() {
      let (start, isRequired) = (names.count, column.isKey || requiredNames.contains(column.name))
      names += column.name.utf8
      let type = column.type.flatMap(FieldType.init) ?? .json
      rules.append(
        Rule(name: start..<names.count, type: type, isRequired: isRequired, isKey: column.isKey))
      if isRequired { required[index / 64] |= 1 &<< UInt64(index) }
    }
    (self.columns, self.names, self.rules, self.required) = (columns, names, rules, required)
    indexByHash = Dictionary(zip(columns.map { KeyHash.xxh64($0.name) }, 0...)) { $1 }
    labelHashes = columns.map { Set($0.labels.map { KeyHash.xxh64($0) }) }
    keyFields = columns.filter(\.isKey).map { JSONPointer(tokens: [$0.name]) }
  }

  /// - Parameter json: A valid JSON value.
  /// - Returns: The record's key, if its text occurs in `json` unchanged.
  package func check(_ json: UnsafeRawBufferPointer) throws(Mismatch) -> UnsafeRawBufferPointer? {
    guard var members = JSONMembers(object: json) else { throw .notObject }
    var (present, next, key) = (ColumnSet(), 0, UnsafeRawBufferPointer?.none)
    while let member = members.next() {
      // Most producers write the fields in the order of the columns.
      let isNext = next < rules.count && hasName(member.rawName, at: next) && !member.nameHasEscapes
      guard let index = isNext ? next : member.withName({ indexByHash[KeyHash.xxh64($0)] }) else {
        let name = member.withName { String(decoding: $0, as: UTF8.self) }
        if name.hasPrefix(DeclaredColumn.changeFieldPrefix) { continue }
        throw .unknownField(name)
      }
      let (rule, value) = (rules[index], member.value)
      next = index + 1
      guard value[0] != UInt8(ascii: "n") else {
        if rule.isRequired { throw .missing(columns[index]) }
        continue
      }
      guard rule.type.accepts(value) else { throw .wrongValue(columns[index], rule.type) }
      if case .enumeration = rule.type, !labelHashes[index].contains(Self.hash(ofText: value)) {
        throw .wrongValue(columns[index], rule.type)
      }
      present[index / 64] |= 1 &<< UInt64(index)
      guard rule.isKey, keyFields.count == 1 else { continue }
      key = value[0] == UInt8(ascii: "\"") ? JSONScanner.plainContent(of: value) : value
    }
    let missing = required & ~present
    guard missing != .zero, let word = missing.indices.first(where: { missing[$0] != 0 }) else {
      return key
    }
    throw .missing(columns[64 * word + missing[word].trailingZeroBitCount])
  }

  /// Returns the key of a record that has passed the check: the text of one column, or a JSON array of several.
  package func key(of json: UnsafeRawBufferPointer) -> [UInt8] {
    let values = keyFields.compactMap { JSONScanner.locate($0, in: json) }.map { range -> [UInt8] in
      let value = UnsafeRawBufferPointer(rebasing: json[range])
      guard value[0] == UInt8(ascii: "\"") else { return Array(value) }
      let text = JSONScanner.unescaped(value)
      return keyFields.count == 1
        ? text : Array(JSONValue.string(String(decoding: text, as: UTF8.self)).text().utf8)
    }
    guard values.count > 1 else { return values[0] }
    return [UInt8(ascii: "[")] + Array(values.joined(separator: ",".utf8)) + [UInt8(ascii: "]")]
  }

  /// Whether some record can have this key.
  package func isPossible(key: UnsafeRawBufferPointer) -> Bool {
    let types = columns.indices.filter { columns[$0].isKey }.map { rules[$0].type }
    guard types.count > 1 else {
      guard let type = types.first else { return true }
      let text = JSONValue.string(String(decoding: key, as: UTF8.self)).text()
      return Array(text.utf8).withUnsafeBytes(type.accepts)
        || (try? JSONScanner.value(key))?.count == key.count && type.accepts(key)
    }
    guard let values = (try? JSONValue.parse(String(decoding: key, as: UTF8.self)))?.asArray else {
      return false
    }
    return values.count == types.count && JSONValue.array(values).text().utf8.elementsEqual(key)
      && zip(types, values).allSatisfy {
        !$1.isNull && Array($1.text().utf8).withUnsafeBytes($0.accepts)
      }
  }

  @inline(__always)
  private func hasName(_ name: UnsafeRawBufferPointer, at index: Int) -> Bool {
    let range = rules[index].name
    return range.count == name.count
      && names.withUnsafeBytes {
        memcmp($0.baseAddress! + range.lowerBound, name.baseAddress!, name.count) == 0
      }
  }

  private static func hash(ofText json: UnsafeRawBufferPointer) -> UInt64 {
    JSONScanner.plainContent(of: json).map { KeyHash.xxh64($0) }
      ?? JSONScanner.unescaped(json).withUnsafeBytes { KeyHash.xxh64($0) }
  }
}
