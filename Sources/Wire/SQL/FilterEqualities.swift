// The comparisons with constants that a SQL worker finds in a filter, and by which the server indexes it.

/// For each field, the constants of which it must equal one for a record to match. An empty set matches no record.
package typealias FilterEqualities = [IndexedField: Set<FilterConstant>]

/// A part of a record that the server can read without SQL.
package enum IndexedField: Hashable, Sendable {
  case key
  case header(String)
  /// A non-empty path of member names in the record's value.
  case member([String])
}

package enum FilterConstant: Hashable, Sendable {
  /// Equals only text with the same bytes.
  case text([UInt8])
  /// Equals every spelling of the number. JSON's `true` and `false` count as 1 and 0.
  case integer(Int64)
}

extension FilterEqualities {
  /// Has each integer as a number and as text, because SQL converts such a value for a ticket, and
  /// otherwise reports it.
  package var inBothTypes: FilterEqualities {
    var result = self
    for (field, constants) in self where field != .key {
      for constant in constants {
        switch constant {
        case .integer(let number): result[field]?.insert(.text(Array(String(number).utf8)))
        case .text(let bytes):
          guard let number = Int64(String(decoding: bytes, as: UTF8.self)),
            String(number).utf8.elementsEqual(bytes)
          else { continue }
          result[field]?.insert(.integer(number))
        }
      }
    }
    return result
  }
}
