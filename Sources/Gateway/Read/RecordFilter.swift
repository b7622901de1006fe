// Selects the records that a read returns.
import Engine
import Wire

/// Which records of those that come by a reader wants, and when it has had enough.
struct RecordFilter: Equatable {
  enum Until: Equatable {
    case offset(Offset)
    /// Records at or after it are not wanted.
    case time(Timestamp)
  }
  var key: [UInt8]?
  /// Records that may still be given.
  var remaining: Int?
  var until: Until?
  /// With a clock, a record that was stamped in the future does not end a read that goes up to a time.
  var clock: (any TimeSource)?

  static let everything = RecordFilter()

  static func == (left: Self, right: Self) -> Bool {
    left.key == right.key && left.remaining == right.remaining && left.until == right.until
  }

  func matches(_ record: RecordView) -> Bool {
    guard let key else { return true }
    guard let given = record.key else { return false }
    return given.elementsEqual(key)
  }

  /// True at the first record that is past `until`: its shard holds nothing more for this reader.
  func isPast(_ record: RecordView) -> Bool {
    switch until {
    case nil: false
    case .offset(let offset): record.offset >= offset
    case .time(let time):
      record.timestamp >= time
        && clock.map { record.timestamp <= TimeSearch(for: time, now: $0.now).horizon } ?? true
    }
  }
}
