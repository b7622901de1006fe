// Tests how long the ranges of a replicated shard's index keep expired records.
import Testing
import Wire

@testable import Storage
@testable import StorageJetStream

/// A log of small messages with one record each.
private struct SlowLog {
  var index = LogIndex()
  var times: [Timestamp] = []

  var end: LogIndex.Entry {
    LogIndex.Entry(
      sequence: UInt64(times.count + 1), offset: Offset(UInt64(times.count)),
      timeBefore: times.last ?? Timestamp(milliseconds: .min), position: times.count * 10)
  }

  mutating func append(hour: Int) {
    let time = Self.time(hour: hour)
    index.add(end, newest: time)
    times.append(time)
  }

  static func time(hour: Int) -> Timestamp {
    Timestamp(milliseconds: 1_767_225_600_000 + Int64(hour) * 3_600_000)
  }
}

@Suite struct LogIndexTests {
  @Test(arguments: [false, true])
  func `a record outlives the age limit by at most an eighth`(isPolicyKnown: Bool) {
    let ageHours = 160
    let policy = Retention(age: .seconds(ageHours * 3600), bytes: nil)
    var log = SlowLog()
    var earliest = Offset.zero
    for hour in 0..<2000 {
      // Quiet periods of 100 hours alternate with hourly records.
      if hour % 300 < 200 { log.append(hour: hour) }
      let end = log.end
      if let cut = log.index.expired(policy, now: SlowLog.time(hour: hour), end: end) {
        earliest = cut
        log.index.trim(before: cut, tail: end.offset)
      }
      let overdue = log.times.count { $0 < SlowLog.time(hour: hour - ageHours - ageHours / 8) }
      let expired = log.times.count { $0 < SlowLog.time(hour: hour - ageHours) }
      #expect(Offset(UInt64(overdue)) <= earliest && earliest <= Offset(UInt64(expired)))
      // A new owner has only the stored entries.
      if !isPolicyKnown { log.index = LogIndex(log.index.entries, stride: log.index.stride) }
    }
  }

  @Test func `a year of hourly records without an age limit needs few ranges`() {
    var log = SlowLog()
    for hour in 0..<8760 { log.append(hour: hour) }
    #expect(log.index.entries.count <= 100)
    #expect(log.index.stride == LogIndex.strideMin)
  }
}
