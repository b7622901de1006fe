// Plants bugs in subscription and connector journals by rewriting their records before they reach the log.
import Engine
import NIOCore
import Wire

struct BuggyJournal {
  /// The latest floor and the settled offsets of the journal's first delivery cursor.
  private var floor: UInt64?
  private var settled: Set<UInt64> = []
  private var seenUpTo = Offset.zero

  private static let changesKind: UInt8 = 1
  private static let snapshotKind: UInt8 = 2
  /// An empty change record: the version, the kind, and a count of zero.
  private static let noChanges: [UInt8] = [1, changesKind, 0]

  /// Returns true if the frame belongs to a subscription journal, which means that it has no producer and that no
  /// simulated client created its records.
  static func isJournal(_ frame: Frame) -> Bool {
    guard frame.extras.producer == nil else { return false }
    var isOurs = true
    FrameChunk([frame]).forEachRecord(from: frame.baseOffset) { record in
      isOurs = RecordContent.origin(of: record.value) == nil
      return false
    }
    return isOurs
  }

  /// Tracks the journal's state from the chunks that a new owner reads during recovery.
  mutating func handleResult(_ chunk: FrameChunk, from: Offset) {
    if from != seenUpTo { (floor, settled) = (nil, []) }
    seenUpTo = chunk.end
    chunk.forEachRecord(from: from) { record in
      if RecordContent.origin(of: record.value) == nil { learn(Array(record.value)) }
      return true
    }
  }

  mutating func rewritten(_ frame: Frame, _ bug: PlantedBug) -> Frame {
    var builder = FrameBuilder(extras: frame.extras, valuesBytesHint: frame.byteCount)
    FrameChunk([frame]).forEachRecord(from: frame.baseOffset) { record in
      let value = rewritten(Array(record.value), frame, bug)
      var attributes = RecordAttributes()
      attributes.contentType = record.contentType
      value.withUnsafeBytes { builder.append($0, attributes) }
      return true
    }
    return builder.finish().seal(
      shard: frame.shard, baseOffset: frame.baseOffset, epoch: frame.epoch,
      timestamp: frame.timestamp)
  }

  private mutating func rewritten(
    _ value: [UInt8], _ frame: Frame, _ bug: PlantedBug
  ) -> [UInt8] {
    switch (bug, value[1]) {
    case (.acksNotWritten, Self.changesKind) where frame.baseOffset.rawValue % 8 == 5:
      return Self.noChanges
    case (.seekNotJournaled, _): return withoutSeek(value)
    case (.floorOneTooFar, Self.snapshotKind): return Self.withCursor(value) { $0.floor += 1 }
    case (.rangesForgotten, Self.snapshotKind): return Self.withCursor(value) { $0.settled = [] }
    default: return value
    }
  }

  /// Undoes a backward seek, which appears as a snapshot with fewer settled records than before.
  private mutating func withoutSeek(_ value: [UInt8]) -> [UInt8] {
    let before = self
    learn(value)
    guard value[1] == Self.snapshotKind, let floor, let lowest = before.settled.min(),
      !before.settled.allSatisfy({ $0 < floor || settled.contains($0) })
    else { return value }
    let written = Self.withCursor(value) { track in
      track.floor = before.floor ?? lowest
      while before.settled.contains(track.floor) { track.floor += 1 }
      let floor = track.floor
      track.settled = Self.ranges(before.settled.filter { $0 > floor })
    }
    learn(written)
    return written
  }

  private mutating func learn(_ value: [UInt8]) {
    guard value[1] == Self.changesKind else {
      _ = Self.withCursor(value) { track in
        floor = track.floor
        settled = Set(0..<track.floor).union(Self.offsets(track.settled))
      }
      return
    }
    value.withUnsafeBytes { bytes in
      var position = 2
      func number() -> UInt64 { Varint.read(bytes, at: &position) ?? 0 }
      for _ in 0..<number() {
        let track = number()
        let offsets = Self.offsets((0..<(2 * number())).map { _ in number() })
        if track == 0 { settled.formUnion(offsets) }
      }
    }
  }

  /// Expands ranges, each encoded as its distance from the previous range and its length.
  private static func offsets(_ ranges: [UInt64]) -> [UInt64] {
    var end: UInt64 = 0
    return stride(from: 0, to: ranges.count, by: 2).flatMap { index in
      let start = end + ranges[index]
      end = start + ranges[index + 1]
      return start..<end
    }
  }

  private static func ranges(_ offsets: Set<UInt64>) -> [UInt64] {
    var ranges: [UInt64] = []
    var end: UInt64 = 0
    for offset in offsets.sorted() {
      if offset == end, !ranges.isEmpty {
        ranges[ranges.count - 1] += 1
      } else {
        ranges += [offset - end, 1]
      }
      end = offset + 1
    }
    return ranges
  }

  /// The fields of a snapshot's delivery cursor that the planted bugs change.
  private struct DeliveryCursor {
    var head: [UInt8]
    var floor: UInt64
    /// The settled ranges, as alternating distances and lengths.
    var settled: [UInt64]
  }

  /// Applies `change` to the first delivery cursor of a single-part snapshot. Other snapshots are returned unchanged.
  private static func withCursor(_ value: [UInt8], _ change: (inout DeliveryCursor) -> Void)
    -> [UInt8]
  {
    value.withUnsafeBytes { bytes in
      var position = 2
      func number() -> UInt64 { Varint.read(bytes, at: &position) ?? 0 }
      let (index, count) = (number(), number())
      guard index == 0, count == 1, number() > 0 else { return value }
      let start = position
      _ = number()
      _ = number()
      let flags = bytes[position]
      position += 1
      guard flags == 0 else { return value }
      var track = DeliveryCursor(head: Array(bytes[start..<position]), floor: number(), settled: [])
      let ranges = number()
      for _ in 0..<(2 * ranges) { track.settled.append(number()) }
      let rest = position
      change(&track)
      var changed = ByteBuffer(bytes: bytes[..<start])
      changed.writeBytes(track.head)
      Varint.write(track.floor, into: &changed)
      Varint.write(UInt64(track.settled.count / 2), into: &changed)
      for number in track.settled { Varint.write(number, into: &changed) }
      changed.writeBytes(bytes[rest...])
      return Array(changed.readableBytesView)
    }
  }
}

/// Plants bugs in connector journals.
enum BuggyConfirmations {
  /// Returns true if a connector appended the frame.
  static func areIn(_ extras: FrameExtras) -> Bool {
    extras.producer?.id.hasPrefix("_connector.") ?? false
  }

  /// Occasionally strips the checkpoint from a frame that contains nothing else.
  static func rewritten(_ frame: Frame) -> Frame {
    var isNote = areIn(frame.extras) && frame.baseOffset.rawValue % 4 == 1
    FrameChunk([frame]).forEachRecord(from: frame.baseOffset) { record in
      isNote = isNote && record.value.elementsEqual("null".utf8)
      return isNote
    }
    guard isNote else { return frame }
    var builder = FrameBuilder(extras: frame.extras, valuesBytesHint: 16)
    Array("null".utf8).withUnsafeBytes { builder.appendPlain($0) }
    return builder.finish().seal(
      shard: frame.shard, baseOffset: frame.baseOffset, epoch: frame.epoch,
      timestamp: frame.timestamp)
  }
}
