// Encodes a subscription's journal: one record for each change set, and several records for a snapshot.
//
// docs/dev/formats.md describes every byte. Numbers are varints, and times are zigzag varints of milliseconds.
import NIOCore
import Wire

/// One decoded journal record.
enum JournalEntry: Sendable, Equatable {
  case changes(DispatchChanges)
  /// Part `index` of a snapshot. A snapshot is valid only if all `count` parts are consecutive and in order.
  case snapshotPart(index: Int, count: Int, bytes: [UInt8])
}

enum JournalFormat {
  static let version: UInt8 = 1
  static let changesKind: UInt8 = 1
  static let snapshotKind: UInt8 = 2
  /// The maximum size of a snapshot part.
  static let partBytesMax = 256 << 10

  enum EventTag: UInt8 {
    case attempted = 1
    case undeliverable, deadLettered, dropped, missing, batchFormed, batchTried, batchEnded,
      cursorAdded
    case cursorRemoved
  }

  // MARK: Records

  /// Encodes a change set as one record, or as several if one would exceed `bytesMax`. Acknowledgements come last, so
  /// that any prefix that survives a crash is a valid state.
  static func records(of changes: DispatchChanges, bytesMax: Int) -> [ByteBuffer] {
    var buffer = ByteBuffer()
    write(changes, into: &buffer)
    guard buffer.readableBytes > bytesMax, let (first, second) = changes.halves else {
      return [buffer]
    }
    return records(of: first, bytesMax: bytesMax) + records(of: second, bytesMax: bytesMax)
  }

  private static func write(_ changes: DispatchChanges, into buffer: inout ByteBuffer) {
    buffer.writeInteger(version)
    buffer.writeInteger(changesKind)
    write(changes.settled.count, into: &buffer)
    for settled in changes.settled {
      write(settled.cursor, into: &buffer)
      write(settled.offsets, into: &buffer)
    }
    for event in changes.events { write(event, into: &buffer) }
  }

  /// Encodes a snapshot of `state` as consecutive records.
  static func snapshot(of state: DispatchState, partBytesMax: Int) -> [ByteBuffer] {
    var encoded = ByteBuffer()
    write(state, into: &encoded)
    let count = max(1, (encoded.readableBytes + partBytesMax - 1) / partBytesMax)
    return (0..<count).map { index in
      var part = ByteBuffer()
      part.writeInteger(version)
      part.writeInteger(snapshotKind)
      write(index, into: &part)
      write(count, into: &part)
      part.writeImmutableBuffer(
        encoded.readSlice(length: min(partBytesMax, encoded.readableBytes))!)
      return part
    }
  }

  // MARK: Changes

  private static func write(_ event: DispatchEvent, into buffer: inout ByteBuffer) {
    func tag(_ tag: EventTag) { buffer.writeInteger(tag.rawValue) }
    switch event {
    case .attempted(let cursor, let attempt):
      tag(.attempted)
      write(cursor, into: &buffer)
      write(attempt, into: &buffer)
    case .undeliverable(let undeliverable):
      tag(.undeliverable)
      write(undeliverable, into: &buffer)
    case .deadLettered(let serial, let location):
      tag(.deadLettered)
      Varint.write(serial, into: &buffer)
      write(location, into: &buffer)
    case .dropped(let cursor, let shardIndex, let offset, let deliveries, let reason, let at):
      tag(.dropped)
      write(cursor, into: &buffer)
      write(shardIndex, into: &buffer)
      write(offset, into: &buffer)
      write(deliveries, into: &buffer)
      write(reason, into: &buffer)
      write(at, into: &buffer)
    case .missing(let cursor, let offsets, let below):
      tag(.missing)
      write(cursor, into: &buffer)
      write(offsets, into: &buffer)
      write(below, into: &buffer)
    case .batchFormed(let batch):
      tag(.batchFormed)
      write(batch, into: &buffer)
    case .batchTried(let batch, let deliveries, let failures, let notBefore):
      tag(.batchTried)
      Varint.write(batch, into: &buffer)
      write(deliveries, into: &buffer)
      write(failures, into: &buffer)
      write(notBefore, into: &buffer)
    case .batchEnded(let batch):
      tag(.batchEnded)
      Varint.write(batch, into: &buffer)
    case .cursorAdded(let state):
      tag(.cursorAdded)
      write(state, into: &buffer)
    case .cursorRemoved(let cursor):
      tag(.cursorRemoved)
      write(cursor, into: &buffer)
    }
  }

  // MARK: State

  static func write(_ state: DispatchState, into buffer: inout ByteBuffer) {
    write(state.cursors.count, into: &buffer)
    for cursor in state.cursors { write(cursor, into: &buffer) }
    write(state.undeliverable.count, into: &buffer)
    for undeliverable in state.undeliverable { write(undeliverable, into: &buffer) }
    write(state.batches.count, into: &buffer)
    for batch in state.batches { write(batch, into: &buffer) }
    Varint.write(state.nextDeadLetter, into: &buffer)
    Varint.write(state.nextBatch, into: &buffer)
    Varint.write(UInt64(state.nextCursor), into: &buffer)
    write(state.history, into: &buffer)
  }

  private static func write(_ cursor: CursorState, into buffer: inout ByteBuffer) {
    write(cursor.cursor, into: &buffer)
    write(cursor.shardIndex, into: &buffer)
    buffer.writeInteger(UInt8((cursor.end == nil ? 0 : 1) | (cursor.only == nil ? 0 : 2)))
    if let end = cursor.end { write(end, into: &buffer) }
    if let only = cursor.only { write(only, into: &buffer) }
    write(cursor.floor, into: &buffer)
    write(cursor.settled, into: &buffer)
    write(cursor.attempts.count, into: &buffer)
    for attempt in cursor.attempts { write(attempt, into: &buffer) }
  }

  private static func write(_ attempt: CursorState.Attempt, into buffer: inout ByteBuffer) {
    write(attempt.offset, into: &buffer)
    write(attempt.deliveries, into: &buffer)
    write(attempt.failures, into: &buffer)
    write(attempt.notBefore, into: &buffer)
    buffer.writeInteger(UInt8(attempt.isIsolated ? 1 : 0))
  }

  private static func write(_ undeliverable: Undeliverable, into buffer: inout ByteBuffer) {
    Varint.write(undeliverable.serial, into: &buffer)
    buffer.writeInteger(UInt8(undeliverable.cursor == nil ? 0 : 1))
    if let cursor = undeliverable.cursor { write(cursor, into: &buffer) }
    write(undeliverable.shardIndex, into: &buffer)
    write(undeliverable.offset, into: &buffer)
    write(undeliverable.deliveries, into: &buffer)
    write(undeliverable.reason, into: &buffer)
    write(undeliverable.at, into: &buffer)
  }

  private static func write(_ location: DeadLetterLocation?, into buffer: inout ByteBuffer) {
    buffer.writeInteger(UInt8(location == nil ? 0 : 1))
    guard let location else { return }
    write(location.shard, into: &buffer)
    write(location.offset, into: &buffer)
  }

  private static func write(_ batch: BatchState, into buffer: inout ByteBuffer) {
    Varint.write(batch.id, into: &buffer)
    write(batch.members.count, into: &buffer)
    for members in batch.members {
      write(members.cursor, into: &buffer)
      write(members.offsets, into: &buffer)
    }
    write(batch.deliveries, into: &buffer)
    write(batch.failures, into: &buffer)
    write(batch.notBefore, into: &buffer)
  }

  private static func write(_ history: DispatchHistory, into buffer: inout ByteBuffer) {
    write(history.deadLetters.count, into: &buffer)
    for entry in history.deadLetters {
      buffer.writeInteger(UInt8(entry.serial == nil ? 0 : 1))
      if let serial = entry.serial { Varint.write(serial, into: &buffer) }
      write(entry.shardIndex, into: &buffer)
      write(entry.offset, into: &buffer)
      write(entry.deliveries, into: &buffer)
      write(entry.reason, into: &buffer)
      write(entry.at, into: &buffer)
      write(entry.location, into: &buffer)
    }
    write(history.deadLetterCount, into: &buffer)
    write(history.droppedCount, into: &buffer)
    write(history.gaps.count, into: &buffer)
    for gap in history.gaps {
      write(gap.shardIndex, into: &buffer)
      write(gap.offsets.lowerBound, into: &buffer)
      write(gap.offsets.upperBound.distance(from: gap.offsets.lowerBound), into: &buffer)
    }
    write(history.gapRecords, into: &buffer)
    write(history.failed.count, into: &buffer)
    for offsets in history.failed { write(offsets, into: &buffer) }
  }

  // MARK: Primitives

  private static func write(_ count: Int, into buffer: inout ByteBuffer) {
    Varint.write(UInt64(count), into: &buffer)
  }

  private static func write(_ cursor: CursorID, into buffer: inout ByteBuffer) {
    Varint.write(UInt64(cursor.rawValue), into: &buffer)
  }

  private static func write(_ offset: Offset, into buffer: inout ByteBuffer) {
    Varint.write(offset.rawValue, into: &buffer)
  }

  private static func write(_ time: Timestamp, into buffer: inout ByteBuffer) {
    let value = time.milliseconds
    Varint.write(UInt64(bitPattern: value << 1 ^ value >> 63), into: &buffer)
  }

  private static func write(_ text: String, into buffer: inout ByteBuffer) {
    write(text.utf8.count, into: &buffer)
    buffer.writeString(text)
  }

  /// Writes each range as its distance from the end of the previous range (or from 0), followed by its length.
  private static func write(_ offsets: OffsetRanges, into buffer: inout ByteBuffer) {
    write(offsets.ranges.count, into: &buffer)
    var end = Offset.zero
    for range in offsets.ranges {
      write(range.lowerBound.distance(from: end), into: &buffer)
      write(range.upperBound.distance(from: range.lowerBound), into: &buffer)
      end = range.upperBound
    }
  }
}

extension DispatchChanges {
  /// Two change sets that have the same effect when applied in order, or nil if this one cannot be split.
  fileprivate var halves: (DispatchChanges, DispatchChanges)? {
    var (first, second) = (DispatchChanges(), DispatchChanges())
    if events.count > 1 || !events.isEmpty && !settled.isEmpty {
      let middle = settled.isEmpty ? events.count / 2 : (events.count + 1) / 2
      first.events = Array(events[..<middle])
      second.events = Array(events[middle...])
      second.settled = settled
      return (first, second)
    }
    if settled.count > 1 {
      first.settled = Array(settled[..<(settled.count / 2)])
      second.settled = Array(settled[(settled.count / 2)...])
      return (first, second)
    }
    guard let only = settled.first, only.offsets.ranges.count > 1 else { return nil }
    let middle = only.offsets.ranges.count / 2
    func part(_ ranges: ArraySlice<Range<Offset>>) -> [Settled] {
      [Settled(cursor: only.cursor, offsets: OffsetRanges(merging: Array(ranges)))]
    }
    first.settled = part(only.offsets.ranges[..<middle])
    second.settled = part(only.offsets.ranges[middle...])
    return (first, second)
  }
}
