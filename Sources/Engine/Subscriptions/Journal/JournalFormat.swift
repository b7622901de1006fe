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
    case undeliverable, deadLettered, dropped, missing, unitFormed, unitTried, unitEnded, trackAdded
    case trackRemoved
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
      write(settled.track, into: &buffer)
      write(settled.offsets, into: &buffer)
    }
    for event in changes.events { write(event, into: &buffer) }
  }

  /// The records of a snapshot of `state`, in order.
  static func snapshot(of state: DispatchState, partBytesMax: Int) -> [ByteBuffer] {
    var whole = ByteBuffer()
    write(state, into: &whole)
    let count = max(1, (whole.readableBytes + partBytesMax - 1) / partBytesMax)
    return (0..<count).map { index in
      var part = ByteBuffer()
      part.writeInteger(version)
      part.writeInteger(snapshotKind)
      write(index, into: &part)
      write(count, into: &part)
      part.writeImmutableBuffer(whole.readSlice(length: min(partBytesMax, whole.readableBytes))!)
      return part
    }
  }

  // MARK: Changes

  private static func write(_ event: DispatchEvent, into buffer: inout ByteBuffer) {
    func tag(_ tag: EventTag) { buffer.writeInteger(tag.rawValue) }
    switch event {
    case .attempted(let track, let attempt):
      tag(.attempted)
      write(track, into: &buffer)
      write(attempt, into: &buffer)
    case .undeliverable(let undeliverable):
      tag(.undeliverable)
      write(undeliverable, into: &buffer)
    case .deadLettered(let serial, let place):
      tag(.deadLettered)
      Varint.write(serial, into: &buffer)
      write(place, into: &buffer)
    case .dropped(let track, let shardIndex, let offset, let deliveries, let reason, let at):
      tag(.dropped)
      write(track, into: &buffer)
      write(shardIndex, into: &buffer)
      write(offset, into: &buffer)
      write(deliveries, into: &buffer)
      write(reason, into: &buffer)
      write(at, into: &buffer)
    case .missing(let track, let offsets, let below):
      tag(.missing)
      write(track, into: &buffer)
      write(offsets, into: &buffer)
      write(below, into: &buffer)
    case .unitFormed(let unit):
      tag(.unitFormed)
      write(unit, into: &buffer)
    case .unitTried(let unit, let deliveries, let failures, let notBefore):
      tag(.unitTried)
      Varint.write(unit, into: &buffer)
      write(deliveries, into: &buffer)
      write(failures, into: &buffer)
      write(notBefore, into: &buffer)
    case .unitEnded(let unit):
      tag(.unitEnded)
      Varint.write(unit, into: &buffer)
    case .trackAdded(let state):
      tag(.trackAdded)
      write(state, into: &buffer)
    case .trackRemoved(let track):
      tag(.trackRemoved)
      write(track, into: &buffer)
    }
  }

  // MARK: State

  static func write(_ state: DispatchState, into buffer: inout ByteBuffer) {
    write(state.tracks.count, into: &buffer)
    for track in state.tracks { write(track, into: &buffer) }
    write(state.undeliverable.count, into: &buffer)
    for undeliverable in state.undeliverable { write(undeliverable, into: &buffer) }
    write(state.units.count, into: &buffer)
    for unit in state.units { write(unit, into: &buffer) }
    Varint.write(state.nextDeadLetter, into: &buffer)
    Varint.write(state.nextUnit, into: &buffer)
    Varint.write(UInt64(state.nextTrack), into: &buffer)
    write(state.history, into: &buffer)
  }

  private static func write(_ track: TrackState, into buffer: inout ByteBuffer) {
    write(track.track, into: &buffer)
    write(track.shardIndex, into: &buffer)
    buffer.writeInteger(UInt8((track.end == nil ? 0 : 1) | (track.only == nil ? 0 : 2)))
    if let end = track.end { write(end, into: &buffer) }
    if let only = track.only { write(only, into: &buffer) }
    write(track.floor, into: &buffer)
    write(track.settled, into: &buffer)
    write(track.attempts.count, into: &buffer)
    for attempt in track.attempts { write(attempt, into: &buffer) }
  }

  private static func write(_ attempt: TrackState.Attempt, into buffer: inout ByteBuffer) {
    write(attempt.offset, into: &buffer)
    write(attempt.deliveries, into: &buffer)
    write(attempt.failures, into: &buffer)
    write(attempt.notBefore, into: &buffer)
    buffer.writeInteger(UInt8(attempt.isAlone ? 1 : 0))
  }

  private static func write(_ undeliverable: Undeliverable, into buffer: inout ByteBuffer) {
    Varint.write(undeliverable.serial, into: &buffer)
    buffer.writeInteger(UInt8(undeliverable.track == nil ? 0 : 1))
    if let track = undeliverable.track { write(track, into: &buffer) }
    write(undeliverable.shardIndex, into: &buffer)
    write(undeliverable.offset, into: &buffer)
    write(undeliverable.deliveries, into: &buffer)
    write(undeliverable.reason, into: &buffer)
    write(undeliverable.at, into: &buffer)
  }

  private static func write(_ place: DeadLetterPlace?, into buffer: inout ByteBuffer) {
    buffer.writeInteger(UInt8(place == nil ? 0 : 1))
    guard let place else { return }
    write(place.shard, into: &buffer)
    write(place.offset, into: &buffer)
  }

  private static func write(_ unit: UnitState, into buffer: inout ByteBuffer) {
    Varint.write(unit.id, into: &buffer)
    write(unit.members.count, into: &buffer)
    for members in unit.members {
      write(members.track, into: &buffer)
      write(members.offsets, into: &buffer)
    }
    write(unit.deliveries, into: &buffer)
    write(unit.failures, into: &buffer)
    write(unit.notBefore, into: &buffer)
  }

  private static func write(_ history: DispatchHistory, into buffer: inout ByteBuffer) {
    write(history.deadLetters.count, into: &buffer)
    for letter in history.deadLetters {
      buffer.writeInteger(UInt8(letter.serial == nil ? 0 : 1))
      if let serial = letter.serial { Varint.write(serial, into: &buffer) }
      write(letter.shardIndex, into: &buffer)
      write(letter.offset, into: &buffer)
      write(letter.deliveries, into: &buffer)
      write(letter.reason, into: &buffer)
      write(letter.at, into: &buffer)
      write(letter.place, into: &buffer)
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

  private static func write(_ track: TrackID, into buffer: inout ByteBuffer) {
    Varint.write(UInt64(track.rawValue), into: &buffer)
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
      [Settled(track: only.track, offsets: OffsetRanges(merging: Array(ranges)))]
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
    var place: Offset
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
  private var isRefused = false
  private var isOver = false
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
    guard !isOver else { return }
    var bytes = 0
    for (index, record) in records.enumerated() {
      let draft = Self.draft(of: record)
      bytes += draft.byteCount
      let isLast = index == records.count - 1
      unsent.append(
        Frame(
          draft: draft, isFirst: index == 0, isLast: isLast, committed: isLast ? committed : nil,
          place: end))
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
  func sendNoMore() -> Int {
    unsent = []
    return sent.count { $0.isLast }
  }

  /// Nothing more comes of what is on its way.
  func abandon() {
    isOver = true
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
    while let frame = unsent.first, sent.count < Self.framesMax, !isOver {
      unsent.removeFirst()
      sent.append(frame)
      isSubmitting = true
      isRefused = false
      let writer = Confined(self, to: shard.executor)
      engine.appendHere(
        frame.draft, to: shard, if: AppendCondition(expectedTail: frame.place), on: shard.executor
      ) { result in
        writer.value.answered(result)
      }
      isSubmitting = false
      guard isRefused, !isOver else { continue }
      // Nothing was appended after it, so that the order holds.
      unsent.insert(sent.removeLast(), at: 0)
      shard.executor.schedule(after: Self.retryDelay) { writer.value.submit() }
      return
    }
  }

  private func answered(_ result: Result<Appended, AppendError>) {
    guard !isOver else { return }
    switch result {
    case .success(let appended):
      let frame = sent.removeFirst()
      if frame.isFirst { setStart = appended.offsets.lowerBound }
      frame.committed?(setStart)
      submit()
    case .failure(.busy) where isSubmitting:
      isRefused = true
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
