// A subscription's journal as bytes: one record for each set of changes, and snapshots in parts.
//
// docs/formats.md describes every byte. Numbers are varints, times zigzag varints of milliseconds.
import NIOCore
import Storage
import Wire

/// What one record of a journal says.
enum JournalEntry: Sendable, Equatable {
  case changes(DispatchChanges)
  /// Part `index` of `count` of a snapshot. Only all of them together, in order and in a row, say anything.
  case snapshotPart(index: Int, count: Int, bytes: [UInt8])
}

enum JournalFormat {
  static let version: UInt8 = 1
  static let changesKind: UInt8 = 1
  static let snapshotKind: UInt8 = 2
  /// A part of a snapshot is this long at most: small enough for any frame.
  static let partBytesMax = 256 << 10

  enum EventTag: UInt8 {
    case attempted = 1
    case undeliverable, deadLettered, dropped, missing, batchFormed, batchTried, batchEnded,
      cursorAdded
    case cursorRemoved
  }

  // MARK: Records

  /// The records of a set of changes: one, unless that were longer than `bytesMax`. Of several the last says what is
  /// settled: what a crash may keep of them is a beginning, and so never more than was decided.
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

  /// The records of a snapshot of `state`, in order.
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

  // MARK: Words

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

  /// Each range by its distance from the end of the one before (the first: from 0) and its length.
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
  /// Two sets that say the same one after the other; nil of one that is too small for that.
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

// MARK: - Journal writer
//
// Appends to a subscription's journal: records of one set in a row, a few frames on their way at once, all in order.
//
// Each frame holds one record and says where it belongs. So nothing gets in between, nor behind what another owner
// wrote: in a cluster a former one may go on for a while, and what is sent again may be overtaken.

/// On the journal's executor. When something fails it is over: whatever was not committed is void, and the owner starts
/// anew from what the journal holds.
final class JournalWriter {
  /// One set of records: all of them durable, or the writer fails.
  private struct Frame {
    var draft: FrameDraft
    /// The first record's place, once it has one; of the set that this frame belongs to.
    var isFirst: Bool
    var isLast: Bool
    var committed: ((Offset) -> Void)?
    var offset: Offset
  }

  /// While these are on their way, sets are better made larger than sent.
  private static let framesMax = 4
  /// When the queue to disk is full.
  private static let retryDelay = Duration.milliseconds(5)

  private let engine: Engine
  private let shard: Shard
  private let snapshotAfterBytes: Int
  private let failed: (AppendError) -> Void
  private var unsent: [Frame] = []
  private var sent: [Frame] = []
  private var setStart = Offset.zero
  /// Where the next record belongs.
  private var end: Offset
  private var isSubmitting = false
  private var wasRejected = false
  private var isClosed = false
  /// Bytes that a reader has to go through beside the last snapshot.
  private(set) var bytesSinceSnapshot: Int
  private(set) var snapshotBytes: Int

  /// - Parameters:
  ///   - end: of the journal, as far as its owner has read it.
  ///   - failed: called once, at most.
  init(
    _ engine: Engine, _ shard: Shard, end: Offset, bytesSinceSnapshot: Int, snapshotBytes: Int,
    snapshotAfterBytes: Int, failed: @escaping (AppendError) -> Void
  ) {
    self.engine = engine
    self.shard = shard
    self.end = end
    self.failed = failed
    self.bytesSinceSnapshot = bytesSinceSnapshot
    self.snapshotBytes = snapshotBytes
    self.snapshotAfterBytes = snapshotAfterBytes
  }

  /// So much is on its way that the next set had better wait.
  var isFull: Bool { !unsent.isEmpty || sent.count >= Self.framesMax }
  var isIdle: Bool { unsent.isEmpty && sent.isEmpty }

  /// The longest record that fits a frame.
  var recordBytesMax: Int { engine.services.log.frameBytesMax / 2 }

  var isSnapshotDue: Bool { bytesSinceSnapshot > max(snapshotAfterBytes, 2 * snapshotBytes) }

  /// Appends the records of a set; `committed` is called with the first one's place once all are durable.
  func append(
    _ records: [ByteBuffer], isSnapshot: Bool = false, committed: @escaping (Offset) -> Void
  ) {
    precondition(!records.isEmpty, "a set has a record")
    guard !isClosed else { return }
    var bytes = 0
    for (index, record) in records.enumerated() {
      let draft = Self.draft(of: record)
      bytes += draft.byteCount
      let isLast = index == records.count - 1
      unsent.append(
        Frame(
          draft: draft, isFirst: index == 0, isLast: isLast, committed: isLast ? committed : nil,
          offset: end))
      end = end + 1
    }
    if isSnapshot {
      (snapshotBytes, bytesSinceSnapshot) = (bytes, 0)
    } else {
      bytesSinceSnapshot += bytes
    }
    submit()
  }

  /// Sends nothing more, and says how many sets are on their way whole: those still get their answers.
  func stopSending() -> Int {
    unsent = []
    return sent.count { $0.isLast }
  }

  /// Nothing more comes of what is on its way.
  func abandon() {
    isClosed = true
    unsent = []
    sent = []
  }

  private static func draft(of record: ByteBuffer) -> FrameDraft {
    var builder = FrameBuilder(valuesBytesHint: record.readableBytes + 32)
    let type: StaticString = "application/octet-stream"
    type.withUTF8Buffer { type in
      var attributes = RecordAttributes()
      attributes.contentType = UnsafeRawBufferPointer(type)
      record.withUnsafeReadableBytes { builder.append($0, attributes) }
    }
    return builder.finish()
  }

  private func submit() {
    while let frame = unsent.first, sent.count < Self.framesMax, !isClosed {
      unsent.removeFirst()
      sent.append(frame)
      isSubmitting = true
      wasRejected = false
      let writer = Confined(self, to: shard.executor)
      engine.appendHere(
        frame.draft, to: shard, if: AppendCondition(expectedTail: frame.offset), on: shard.executor
      ) { result in
        writer.value.appendCompleted(result)
      }
      isSubmitting = false
      guard wasRejected, !isClosed else { continue }
      // Nothing was appended after it, so that the order holds.
      unsent.insert(sent.removeLast(), at: 0)
      shard.executor.schedule(after: Self.retryDelay) { writer.value.submit() }
      return
    }
  }

  private func appendCompleted(_ result: Result<Appended, AppendError>) {
    guard !isClosed else { return }
    switch result {
    case .success(let appended):
      let frame = sent.removeFirst()
      if frame.isFirst { setStart = appended.offsets.lowerBound }
      frame.committed?(setStart)
      submit()
    case .failure(.busy) where isSubmitting:
      wasRejected = true
    case .failure(let error):
      abandon()
      failed(error)
    }
  }
}

extension SubscriptionError {
  /// What a failure of the journal means for the calls that waited for it.
  init(_ error: AppendError, of subscription: Subscription) {
    switch error {
    // Another owner wrote the journal.
    case .fenced, .tailMoved: self = .fenced
    case .diskFull: self = .diskFull
    case .gone: self = .notFound
    case .stopping: self = .stopping
    case .busy: self = .busy("the disk write queue is full")
    case .device(let what, let applied), .unavailable(let what, let applied):
      self = .storage(
        "the journal of subscription \(subscription.name) failed: \(what)", applied: applied)
    default:
      self = .storage(
        "the journal of subscription \(subscription.name) failed: \(error)", applied: .no)
    }
  }
}
