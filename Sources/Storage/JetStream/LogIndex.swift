// A sparse index that maps a replicated shard's offsets, timestamps and byte positions to message sequence numbers.
import NIOCore
import Wire

package struct LogIndex: Equatable, Sendable {
  /// Where a stretch of messages begins; it ends where the next one does.
  package struct Entry: Equatable, Sendable {
    /// Of its first message.
    var sequence: UInt64
    /// Of its first record.
    var offset: Offset
    /// The timestamp of the last frame before the stretch. A message in which time steps back always starts a stretch,
    /// and contributes its own newest timestamp. No frame is therefore newer than both ends of its stretch.
    var timeBefore: Timestamp
    /// Bytes of all frames that were ever written before it.
    var position: Int
  }

  static let entriesMax = 4096
  /// A stretch has about this many bytes, and more once there are too many of them.
  static let strideMin = 256 << 10

  private(set) var entries: [Entry] = []
  private(set) var stride = strideMin
  /// As last asked about: decides how finely stretches are cut.
  private var retention = Retention(age: nil, bytes: nil)

  package init() {}

  /// - Parameter entries: in order.
  package init(_ entries: [Entry], stride: Int) {
    self.entries = entries
    self.stride = stride
  }

  /// Says that a message with records follows. It begins a stretch if the last one is long enough.
  mutating func note(_ next: Entry, stepsBack: Bool = false) {
    if let last = entries.last, !stepsBack, next.timeBefore >= last.timeBefore {
      let bytes = next.position - last.position
      let isLong = bytes >= min(stride, retention.bytes.map { max($0 / 4, 4096) } ?? .max)
      let isOld =
        retention.age.map {
          next.timeBefore.earlier(by: $0 / 8) > last.timeBefore
        } ?? false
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

  /// Lets go of the stretches that lie wholly below `earliest`.
  mutating func trim(before earliest: Offset, tail: Offset) {
    guard earliest < tail else { return entries = [] }
    let kept = entries.partitionIndex { $0.offset > earliest } - 1
    if kept > 0 { entries.removeFirst(kept) }
  }

  /// The stretch that holds `offset`, which must not be below the first.
  func stretch(holding offset: Offset) -> Entry {
    entries[entries.partitionIndex { $0.offset > offset } - 1]
  }

  /// Where the stretch that holds `offset` ends; nil for the last one.
  func end(ofStretchHolding offset: Offset) -> Offset? {
    let next = entries.partitionIndex { $0.offset > offset }
    return next < entries.count ? entries[next].offset : nil
  }

  /// Advances `search` from `offset` over the stretches that need not be read: those that are entirely before its time
  /// or entirely beyond its horizon.
  /// - Returns: where reading continues, or nil at the end of the log.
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

  /// The offset below which `policy` lets whole stretches go, or nil.
  /// - Parameter end: where the last stretch ends.
  mutating func expired(_ policy: Retention, now: Timestamp, end: Entry) -> Offset? {
    retention = policy
    var cut: Offset?
    for index in entries.indices {
      let next = index + 1 < entries.count ? entries[index + 1] : end
      // A stretch that was stamped in the future expires together with the next one.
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
