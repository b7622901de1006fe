// A sparse index that maps a replicated shard's offsets, timestamps and byte positions to message sequence numbers.
import NIOCore
import StorageCore
import Wire

package struct LogIndex: Equatable, Sendable {
  /// The start of a range of messages, which ends where the next one starts.
  package struct Entry: Equatable, Sendable {
    /// The sequence number of the range's first message.
    var sequence: UInt64
    /// The offset of the range's first record.
    var offset: Offset
    /// The timestamp of the last frame before the range. A message in which time steps back always starts a range, and
    /// contributes its own newest timestamp. No frame is therefore newer than both ends of its range.
    var timeBefore: Timestamp
    /// The total size of all frames written before the range.
    var position: Int
  }

  static let entriesMax = 4096
  /// The initial size of a range in bytes. It doubles whenever the index exceeds `entriesMax`.
  static let strideMin = 256 << 10
  /// Only a short age limit ends a range by time sooner than this.
  private static let spanMin = Duration.seconds(60)

  private(set) var entries: [Entry] = []
  private(set) var stride = strideMin
  /// The policy of the shard's owner, which can make ranges smaller. It is not stored.
  var retention = Retention(age: nil, bytes: nil)

  package init() {}

  /// - Parameter entries: must be sorted.
  package init(_ entries: [Entry], stride: Int) {
    self.entries = entries
    self.stride = stride
  }

  /// Records a message with records, which starts a new range if the last one is large or old enough.
  /// - Parameter newest: The newest timestamp of the message.
  mutating func add(_ next: Entry, newest: Timestamp, stepsBack: Bool = false) {
    if let last = entries.last, !stepsBack, next.timeBefore >= last.timeBefore {
      let bytes = next.position - last.position
      let isLong = bytes >= min(stride, retention.bytes.map { max($0 / 4, 4096) } ?? .max)
      let isOld = newest.earlier(by: spanMax(at: newest)) > last.timeBefore
      guard isLong || isOld && bytes > 0 else { return }
    }
    entries.append(next)
    guard entries.count > Self.entriesMax else { return }
    entries = entries.indices.filter { $0.isMultiple(of: 2) }.map { index in
      var entry = entries[index]
      entry.timeBefore = max(entry.timeBefore, entries[max(index - 1, 0)].timeBefore)
      return entry
    }
    stride *= 2
  }

  /// The longest time that one range may cover, which is how long its first record can outlive the age limit.
  ///
  /// The age of the oldest range bounds it too, because a limit can be set later. A log without a limit gets about 100
  /// such ranges in a year.
  private func spanMax(at now: Timestamp) -> Duration {
    let oldest = entries.count > 1 ? entries[1].timeBefore : now
    let milliseconds = (now.milliseconds &- oldest.milliseconds).magnitude
    let span = max(Duration.milliseconds(milliseconds / 8), Self.spanMin)
    return min(span, retention.age.map { $0 / 8 } ?? span)
  }

  /// Drops the ranges that are entirely below `earliest`.
  mutating func trim(before earliest: Offset, tail: Offset) {
    guard earliest < tail else { return entries = [] }
    let kept = entries.partitionIndex { $0.offset > earliest } - 1
    if kept > 0 { entries.removeFirst(kept) }
  }

  /// Points the ranges to the messages of a copy. The first range may lose the part before `earliest`.
  /// - Parameter starts: ascending. Includes the start of each later range.
  mutating func renumber(_ starts: [(offset: Offset, sequence: UInt64)], earliest: Offset) {
    for index in entries.indices {
      let offset = max(entries[index].offset, earliest)
      let start = starts[starts.partitionIndex { $0.offset > offset } - 1]
      precondition(index == 0 || start.offset == offset, "no message starts at offset \(offset)")
      (entries[index].offset, entries[index].sequence) = (start.offset, start.sequence)
    }
  }

  /// Returns the range that contains `offset`, which must not precede the first range.
  func range(containing offset: Offset) -> Entry {
    entries[entries.partitionIndex { $0.offset > offset } - 1]
  }

  /// Returns the end of the range that contains `offset`, or nil for the last range.
  func end(ofRangeContaining offset: Offset) -> Offset? {
    let next = entries.partitionIndex { $0.offset > offset }
    return next < entries.count ? entries[next].offset : nil
  }

  /// Advances `search` from `offset` over the ranges that are entirely before its time or entirely beyond its horizon.
  /// Returns the offset at which reading continues, or nil at the end of the log.
  func advance(_ search: inout TimeSearch, from offset: Offset, lastTimestamp: Timestamp) -> Offset?
  {
    for index in entries.indices.dropFirst(
      max(0, entries.partitionIndex { $0.offset > offset } - 1))
    {
      let start = entries[index].timeBefore
      let end = index + 1 < entries.count ? entries[index + 1].timeBefore : lastTimestamp
      let first = max(offset, entries[index].offset)
      guard max(start, end) < search.time || min(start, end) > search.horizon else { return first }
      _ = search.visit(first, stamped: end)
    }
    return nil
  }

  /// The offset below which `policy` has expired whole ranges, or nil. `end` is the end of the last range.
  mutating func expired(_ policy: Retention, now: Timestamp, end: Entry) -> Offset? {
    retention = policy
    var cut: Offset?
    for index in entries.indices {
      let next = index + 1 < entries.count ? entries[index + 1] : end
      // A range with future timestamps expires together with the next one.
      let start = entries[index].timeBefore
      let newest = start.isFarAhead(of: now) ? next.timeBefore : max(start, next.timeBefore)
      let isOld = policy.age.map { newest < now.earlier(by: $0) } ?? false
      let isSurplus = policy.bytes.map { end.position - next.position >= $0 } ?? false
      if isOld || isSurplus {
        cut = next.offset
      } else if !newest.isFarAhead(of: now) {
        break
      }
    }
    return cut
  }
}
