// The offsets of each index key within a fixed range of a shard.
import Wire

/// The records with one key form a linked list, from the newest to the oldest.
final class IndexBlock {
  private static let capacity: UInt64 = 4096
  /// Candidates that are at most this far apart are evaluated together.
  private static let gapMax: UInt16 = 64

  /// The records that have been added.
  private(set) var offsets: Range<Offset>
  /// The members that wait for a read of further records, or nil if no read is in flight.
  var waiters: Set<FilterIndex.Member>?
  var lastUse = 0
  private var newest: [IndexKey: UInt16] = [:]
  private var previous: [UInt16?] = []

  init(from start: Offset) { offsets = start..<start }

  /// The offsets that belong to the same block as `offset`.
  static func bounds(around offset: Offset) -> Range<Offset> {
    let start = offset.rawValue / capacity * capacity
    return Offset(start)..<Offset(start + capacity)
  }

  /// Ignores the record unless it is the next one.
  func add(_ key: IndexKey?, at offset: Offset) {
    guard offset == offsets.upperBound else { return }
    let position = UInt16(previous.count)
    previous.append(key.flatMap { newest.updateValue(position, forKey: $0) })
    offsets = offsets.lowerBound..<(offset + 1)
  }

  /// Returns the first run of nearby records with one of `keys` at or after `start`.
  func candidates(_ keys: [IndexKey], from start: Offset) -> Range<Offset>? {
    let lowest = start.distance(from: offsets.lowerBound)
    var positions: [UInt16] = []
    for key in keys {
      var next = newest[key]
      while let position = next, position >= lowest {
        positions.append(position)
        next = previous[Int(position)]
      }
    }
    positions.sort()
    guard let first = positions.first else { return nil }
    let last = positions.reduce(first) { $1 - $0 <= Self.gapMax ? $1 : $0 }
    return (offsets.lowerBound + Int(first))..<(offsets.lowerBound + (Int(last) + 1))
  }
}
