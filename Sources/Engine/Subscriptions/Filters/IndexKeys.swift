// Hashes the compared fields of records and the constants of filters, so that equal values have equal keys.
import Wire

/// A hash of the values of an index's fields. A collision only causes an unnecessary evaluation.
typealias IndexKey = UInt32

extension IndexKey {
  /// The key of a record whose fields only SQL can determine. Such a record is a candidate for every filter.
  static let unknown: IndexKey = 0

  fileprivate func adding(_ value: IndexedValue) -> IndexKey {
    IndexKey(truncatingIfNeeded: ((UInt64(self) ^ value.digest) &* 0x9e37_79b9_7f4a_7c15) >> 32) | 1
  }
}

private struct IndexedValue: Hashable {
  let digest: UInt64
  let isText: Bool

  init(text: UnsafeRawBufferPointer) { (digest, isText) = (KeyHash.xxh64(text), true) }
  init(text: [UInt8]) { self = text.withUnsafeBytes { Self(text: $0) } }

  /// Adding zero turns -0 into 0.
  init(number: Double) {
    (digest, isText) = (withUnsafeBytes(of: number + 0) { KeyHash.xxh64($0) }, false)
  }

  init(_ constant: FilterConstant) {
    switch constant {
    case .text(let bytes): self.init(text: bytes)
    case .integer(let number): self.init(number: Double(number))
    }
  }

  /// One bit for the value's type as the field at `position`.
  func typeBit(at position: Int) -> Int { (isText ? 1 : 2) << (2 * position) }
}

extension IndexedField {
  fileprivate enum Content {
    case value(IndexedValue)
    /// The field is missing, null, an object or an array, and so equals no constant.
    case other
    case unknown
  }

  fileprivate var sortKey: String {
    switch self {
    case .key: ""
    case .header(let name): ":" + name
    case .member(let path): path.joined(separator: ".")
    }
  }

  fileprivate func content(in record: RecordView) -> Content {
    switch self {
    case .key: return record.key.map { .value(IndexedValue(text: $0)) } ?? .other
    case .header(let wanted):
      var content = Content.other
      record.forEachHeader { name, value in
        if name.elementsEqual(wanted.utf8) { content = .value(IndexedValue(text: value)) }
      }
      return content
    case .member(let path):
      guard record.contentType == nil else {
        return record.value.contains(UInt8(ascii: "{")) ? .unknown : .other
      }
      switch ComparedMember(at: path, in: record.value) {
      case .string(let json): return .value(IndexedValue(text: JSONScanner.unescaped(json)))
      case .boolean(let flag): return .value(IndexedValue(number: flag ? 1 : 0))
      case .number(let text):
        return Double(text).map { .value(IndexedValue(number: $0)) } ?? .unknown
      case .other: return .other
      case .unknown: return .unknown
      }
    }
  }
}

extension [IndexedField] {
  /// Returns the record's key, or nil if it matches no filter on these fields.
  /// - Parameter types: Receives the bit for the type of each field.
  func key(of record: RecordView, types: inout Int) -> IndexKey? {
    var (key, isUnknown) = (IndexKey(), false)
    for (position, field) in enumerated() {
      switch field.content(in: record) {
      case .value(let value):
        key = key.adding(value)
        types |= value.typeBit(at: position)
      case .other: return nil
      case .unknown: isUnknown = true
      }
    }
    return isUnknown ? .unknown : key
  }
}

/// The keys of all records that can match one filter.
struct FilterKeys {
  private static let fieldsMax = 4
  /// A further field is left out if it would raise the number of combinations above this limit.
  private static let combinationsMax = 16

  private(set) var fields: [IndexedField] = []
  private(set) var keys = [IndexKey()]
  /// The bits for the types of the constants.
  private(set) var types = 0

  /// Returns nil if there are no equalities.
  init?(_ equalities: FilterEqualities) {
    var combinations = 1
    let chosen = equalities.mapValues { Set($0.map { IndexedValue($0) }) }
      .ordered { ($0.value.count, $0.key.sortKey) < ($1.value.count, $1.key.sortKey) }
      .prefix(Self.fieldsMax).prefix { _, values in
        combinations *= values.count
        return combinations <= max(Self.combinationsMax, values.count)
      }
    guard !chosen.isEmpty else { return nil }
    for (field, values) in chosen.ordered(by: { $0.key.sortKey < $1.key.sortKey }) {
      keys = keys.flatMap { values.map($0.adding) }
      for value in values { types |= value.typeBit(at: fields.count) }
      fields.append(field)
    }
    keys.append(.unknown)
  }
}
