// Decides without a worker whether a row matches a condition, as far as the condition's equalities allow.
import NIOCore
import SubscriptionRuntime
import Wire

struct RowCondition {
  /// A row that fails one of these does not match.
  let equalities: FilterEqualities
  /// Whether a row that satisfies `equalities` matches.
  private let isOnlyEqualities: Bool
  /// The constants of `equalities` for which SQL raises no error.
  private let accepted: FilterEqualities

  /// - Parameter equalities: The result of `FilterEvaluator.findEqualities` for `text`.
  init(_ text: String, _ equalities: FilterEqualities, isTicket: Bool = false) {
    // Rows have no headers.
    let usable = equalities.filter { if case .header = $0.key { false } else { true } }
    self.equalities = usable.inBothTypes
    accepted = isTicket ? self.equalities : usable
    // A comparison that the worker did not recognize, or two with the same field, would make the numbers differ.
    isOnlyEqualities = FilterText(text).comparisonCount == usable.count
  }

  /// Returns nil if only SQL can decide.
  func matches(_ row: OutputRecord) -> Bool? {
    var isCertain = isOnlyEqualities
    for (field, constants) in equalities {
      switch RowField(field, of: row) {
      case .other: return false
      case .unknown: isCertain = false
      case .constant(let constant, let isExact):
        guard constants.contains(constant) else { return false }
        isCertain = isCertain && isExact && accepted[field]?.contains(constant) == true
      }
    }
    return isCertain ? true : nil
  }
}

/// The content of one field of a row, in terms of the constants that it can equal.
enum RowField {
  /// The field equals no other constant. `isExact` is set if the JSON spells it plainly, so that it equals this one.
  case constant(FilterConstant, isExact: Bool)
  /// The field equals no constant, for example because it is missing or is an object.
  case other
  case unknown

  init(_ field: IndexedField, of row: OutputRecord) {
    switch field {
    case .key: self = row.key.map { .constant(.text(Array(buffer: $0)), isExact: true) } ?? .other
    case .header: self = .other
    case .member(let path): self = row.value.withUnsafeReadableBytes { Self.member(path, in: $0) }
    }
  }

  private static func member(_ path: [String], in document: UnsafeRawBufferPointer) -> RowField {
    switch ComparedMember(at: path, in: document) {
    case .string(let json):
      let isPlain = JSONScanner.plainContent(of: json) != nil
      return .constant(.text(JSONScanner.unescaped(json)), isExact: isPlain)
    case .boolean(let flag): return .constant(.integer(flag ? 1 : 0), isExact: false)
    case .other: return .other
    case .unknown: return .unknown
    case .number(let text):
      if let integer = Int64(text) { return .constant(.integer(integer), isExact: true) }
      guard let real = Double(text), abs(real) < 0x1p53 else { return .unknown }
      return Int64(exactly: real).map { .constant(.integer($0), isExact: false) } ?? .other
    }
  }
}

extension FilterEqualities {
  /// Returns every combination of the constants of the longest prefix of `fields` that has at most `countMax` of them.
  /// The prefix ends before a field that is not compared.
  func combinations(of fields: [IndexedField], countMax: Int) -> [[FilterConstant]] {
    var combinations: [[FilterConstant]] = [[]]
    for field in fields {
      guard let constants = self[field], combinations.count * constants.count <= countMax else {
        break
      }
      combinations = combinations.flatMap { start in constants.map { start + [$0] } }
    }
    return combinations
  }
}
