// Derives the keys that matching rows can have from the equalities of a filter.
import NIOCore
import Wire

/// The encoding of the values of `GROUP BY` terms must agree with `GroupKey`.
enum RowKeyRange {
  case all
  case key(ByteBuffer)
  /// The keys of a view that start with these bytes, which are not a key themselves.
  case prefix(ByteBuffer)

  /// Each range costs a read, so a filter with more combinations of constants gets fewer and wider ranges.
  private static let combinationsMax = 128

  /// A bound that no key of the range exceeds, or nil if there is none.
  var end: ByteBuffer? {
    switch self {
    case .all: return nil
    case .key(let key): return key
    case .prefix(var end):
      // The keys of views are UTF-8, which never has this byte.
      end.writeInteger(UInt8.max)
      return end
    }
  }

  /// Returns disjoint ranges in key order that contain all matching rows, or nil if that takes all keys.
  /// - Parameter columns: The column that shows each `GROUP BY` term.
  static func ranges(for equalities: FilterEqualities, columns: [String]) -> [RowKeyRange]? {
    var ranges: [RowKeyRange] = []
    if let keys = equalities[.key], keys.count <= combinationsMax {
      for case .text(let key) in keys { ranges.append(.key(ByteBuffer(bytes: key))) }
    } else {
      let fields = columns.map { IndexedField.member([$0]) }
      for constants in equalities.combinations(of: fields, countMax: combinationsMax) {
        guard !constants.isEmpty else { return nil }
        ranges += Self.ranges(startingWith: constants, termCount: columns.count)
      }
    }
    var seen: Set<ByteBuffer?> = []
    return ranges.filter { seen.insert($0.end).inserted }.ordered {
      ($0.end ?? ByteBuffer()).precedes($1.end ?? ByteBuffer())
    }
  }

  private static func ranges(startingWith constants: [FilterConstant], termCount: Int)
    -> [RowKeyRange]
  {
    var key = ByteBuffer()
    guard termCount > 1 else {
      write(constants[0], into: &key)
      guard case .text(let text) = constants[0] else { return [.key(key)] }
      // The only term has quotes if it looks like another value.
      return [.key(key), .key(ByteBuffer(bytes: text))]
    }
    for (index, constant) in constants.enumerated() {
      key.writeString(index == 0 ? "[" : ",")
      write(constant, into: &key)
    }
    key.writeString(constants.count == termCount ? "]" : ",")
    return [constants.count == termCount ? .key(key) : .prefix(key)]
  }

  private static func write(_ constant: FilterConstant, into key: inout ByteBuffer) {
    switch constant {
    case .integer(let number): key.writeString(String(number))
    case .text(let text): text.withUnsafeBytes { JSONText.writeEscapedString($0, into: &key) }
    }
  }
}

extension ByteBuffer {
  /// Compares keys in the order in which rows are stored.
  package func precedes(_ other: ByteBuffer) -> Bool {
    readableBytesView.lexicographicallyPrecedes(other.readableBytesView)
  }
}
