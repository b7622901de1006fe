// Reads and writes a connector's checkpoint journal, a dedicated shard that is read in full when a run starts.
import Engine
import NIOCore
import Wire

/// Confined to one executor. Each run has its own instance and its own epoch.
package final class ConnectorJournal {
  /// A frame that carries a checkpoint, read from the journal or from a target shard.
  struct Entry {
    var note: CheckpointNote
    /// For a part of a group, the complete frame to copy to its target. Otherwise empty.
    var frame: ByteBuffer
    var offsets: Range<Offset>
    var timestamp: Timestamp
  }

  let connector: Connector
  let engine: Engine
  let executor: any Executor
  /// The epoch of this run. Its appends are rejected once a later run has started.
  let epoch: UInt64
  /// The generation of the connector's settings, which is written into every checkpoint.
  let generation: UInt64
  private let appender: StampedAppender
  private var sequence: UInt64
  private var isTrimming = false
  private var trimWanted: Offset?

  /// - Parameter sequence: The producer sequence of the connector's last frame in the journal.
  init(
    of connector: Connector, engine: Engine, on executor: any Executor, epoch: UInt64,
    generation: UInt64, after sequence: UInt64
  ) {
    self.connector = connector
    self.engine = engine
    self.executor = executor
    self.epoch = epoch
    self.generation = generation
    self.sequence = sequence
    appender = StampedAppender(to: connector.journal, engine: engine, on: executor)
  }

  /// Reads the entire journal without modifying it.
  /// - Parameter generation: The current settings generation. Unreadable checkpoints of older generations are ignored.
  static func read(
    _ connector: Connector, generation: UInt64, engine: Engine, on executor: any Executor,
    reply: @escaping (Result<CheckpointFindings, LogError>) -> Void
  ) {
    let reading = Confined(
      JournalReading(connector.journal, generation, engine, executor, reply), to: executor)
    engine.refresh([connector.journal], on: executor) { error in
      if let error { return reading.value.reply(.failure(LogError(error))) }
      reading.value.proceed(from: connector.journal.earliest)
    }
  }

  /// The connector's producer ID in every shard that it writes to. Clients cannot use this prefix.
  static func producer(of connector: Connector) -> String {
    "_connector.\(connector.incarnation)"
  }

  /// The deduplication metadata for this run's frames. The sequence is set when a frame is finished.
  var extras: FrameExtras { Self.extras(connector, epoch: epoch) }

  static func extras(_ connector: Connector, epoch: UInt64) -> FrameExtras {
    // A sequence is never reused for a different batch, so no digest is needed.
    FrameExtras(
      producer: ProducerStamp(id: producer(of: connector), epoch: epoch, sequence: 0),
      digest: BodyDigest(high: 0, low: 0))
  }

  /// Creates a checkpoint for this run's generation.
  package func note(
    _ commit: UInt64, part: CheckpointNote.Part? = nil, finished: CheckpointNote.Finished? = nil,
    place: ByteBuffer?
  ) -> CheckpointNote {
    CheckpointNote(
      commit: commit, generation: generation, part: part, finished: finished, place: place)
  }

  /// Appends the records of `builder` together with a checkpoint.
  func append(
    _ builder: inout FrameBuilder, _ note: CheckpointNote, reply: @escaping StampedAppender.Reply
  ) {
    sequence += 1
    appender.append(
      builder.finish(sequence: sequence, annex: note.encoded), sequence: sequence, reply: reply)
  }

  /// Appends a checkpoint without records, then trims everything before it.
  package func append(_ note: CheckpointNote, reply: @escaping StampedAppender.Reply) {
    // A frame must contain at least one record.
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array("null".utf8).withUnsafeBytes { builder.appendPlain($0) }
    append(&builder, note) { [self] result in
      if case .success(let appended) = result { trim(before: appended.offsets.lowerBound) }
      reply(result)
    }
  }

  /// Trims the journal before `offset`, after any trim that is in progress.
  func trim(before offset: Offset) {
    trimWanted = max(offset, trimWanted ?? .zero)
    trimOn()
  }

  private func trimOn() {
    guard !isTrimming, let before = trimWanted else { return }
    isTrimming = true
    trimWanted = nil
    let journal = Confined(self, to: executor)
    // A failed trim is harmless: the next run only has more to read.
    engine.trim(connector.journal, before: before, on: executor) { _ in
      journal.value.isTrimming = false
      journal.value.trimOn()
    }
  }
}

extension ConnectorJournal.Entry {
  /// Returns the entries in the frames of `chunk` from `start` on, in order.
  /// - Parameter generation: The current settings generation. Unreadable checkpoints of older generations are skipped,
  ///   so that a reset recovers the connector.
  /// - Throws: `.damaged` if a checkpoint is unreadable and no later one supersedes it.
  static func entries(
    in chunk: FrameChunk, from start: Offset, generation: UInt64
  ) throws(LogError) -> [Self] {
    var entries: [Self] = []
    var damage: LogError?
    chunk.forEachFrame { header, frame in
      guard header.baseOffset >= start, let annex = header.annex(in: frame) else { return }
      let document = ByteBuffer(bytes: annex)
      guard let note = CheckpointNote(document) else {
        guard CheckpointNote.generation(ofUnreadable: document) >= generation else { return }
        damage = .damaged(
          file: "shard \(header.shard)", position: Int(clamping: header.baseOffset.rawValue),
          "this version cannot read the connector's checkpoint; reset the connector to start from "
            + "the beginning")
        return
      }
      if note.part == nil { damage = nil }
      let whole = UnsafeRawBufferPointer(rebasing: frame[..<header.frameBytes])
      entries.append(
        Self(
          note: note, frame: note.part == nil ? ByteBuffer() : ByteBuffer(bytes: whole),
          offsets: header.baseOffset..<header.endOffset, timestamp: header.timestamp))
    }
    if let damage { throw damage }
    return entries
  }
}

/// Reads a journal chunk by chunk and accumulates the recovery state.
private final class JournalReading {
  private static let readBytes = 4 << 20
  private let journal: Shard
  private let generation: UInt64
  private let engine: Engine
  private let executor: any Executor
  let reply: (Result<CheckpointFindings, LogError>) -> Void
  private var findings = CheckpointFindings()
  /// An error from an earlier chunk. It is cleared if a later checkpoint supersedes that chunk.
  private var damage: LogError?

  init(
    _ journal: Shard, _ generation: UInt64, _ engine: Engine, _ executor: any Executor,
    _ reply: @escaping (Result<CheckpointFindings, LogError>) -> Void
  ) {
    self.journal = journal
    self.generation = generation
    self.engine = engine
    self.executor = executor
    self.reply = reply
  }

  func proceed(from start: Offset) {
    let reading = Confined(self, to: executor)
    engine.read(journal, from: start, bytesMax: Self.readBytes, on: executor) { outcome in
      let this = reading.value
      switch outcome {
      case .frames(let chunk):
        this.add(chunk, from: start)
        this.proceed(from: chunk.end)
      case .trimmed(let earliest):
        this.findings.passOverTrimmed()
        this.proceed(from: earliest)
      case .atTail, .beyondTail:
        this.reply(this.damage.map { .failure($0) } ?? .success(this.findings))
      case .failed(let error): this.reply(.failure(error))
      }
    }
  }

  private func add(_ chunk: FrameChunk, from start: Offset) {
    do throws(LogError) {
      let entries = try ConnectorJournal.Entry.entries(
        in: chunk, from: start, generation: generation)
      if entries.contains(where: { $0.note.part == nil }) { damage = nil }
      findings.add(journal: entries)
    } catch {
      damage = error
    }
  }
}

// MARK: - Checkpoints
//
// Encodes the checkpoint in a frame's annex, which records the connector's position as of that frame's records.

/// Stored as JSON with the fields in this order. Absent fields are omitted.
///
///     {"commit":"12","generation":"0","part":"0","of":"2","target":"71","sequence":"5","place":…}
///     {"commit":"12","generation":"0","began":"1767225600000","ended":"1767225660000","repeats":"1","place":…}
package struct CheckpointNote: Equatable {
  /// Identifies one frame of a group. A group is written to the journal first and then copied to its target shards.
  package struct Part: Equatable {
    /// Starts at 0. The group is committed once its last part is in the journal.
    var index: UInt64
    var count: UInt64
    var target: ShardID
    /// The producer sequence to use in the target shard, which deduplicates the copy.
    var sequence: UInt64
  }
  /// Describes a run that completed successfully.
  package struct Finished: Equatable {
    var began: Timestamp
    var ended: Timestamp
    /// Whether the run did a full refresh of some streams, so that the next run emits all of their records again.
    var isRepeating = false
  }
  /// The commit number, which increases across all runs of a connector.
  var commit: UInt64
  /// The generation of the connector's settings. A reset increments it, which invalidates older checkpoints.
  var generation: UInt64
  var part: Part? = nil
  /// Set only in the last checkpoint of a successful run.
  var finished: Finished? = nil
  /// The position to resume from, as JSON: a source's states or a sink's offsets. In a group, only the last part has
  /// it.
  var place: ByteBuffer?

  var isLastPart: Bool { part.map { $0.index + 1 == $0.count } ?? true }
}

extension CheckpointNote {
  var encoded: ByteBuffer {
    var buffer = ByteBuffer()
    buffer.writeStaticString("{\"commit\":")
    JSONText.writeDecimalString(commit, into: &buffer)
    buffer.writeStaticString(",\"generation\":")
    JSONText.writeDecimalString(generation, into: &buffer)
    if let part {
      for (name, number) in [
        ("part", part.index), ("of", part.count), ("target", part.target.rawValue),
        ("sequence", part.sequence),
      ] {
        buffer.writeString(",\"\(name)\":")
        JSONText.writeDecimalString(number, into: &buffer)
      }
    }
    if let finished {
      for (name, time) in [("began", finished.began), ("ended", finished.ended)] {
        buffer.writeString(",\"\(name)\":")
        JSONText.writeDecimalString(UInt64(clamping: time.milliseconds), into: &buffer)
      }
      if finished.isRepeating { buffer.writeStaticString(",\"repeats\":\"1\"") }
    }
    if let place {
      buffer.writeStaticString(",\"place\":")
      buffer.writeImmutableBuffer(place)
    }
    buffer.writeStaticString("}")
    return buffer
  }

  /// Returns nil if the annex is not a checkpoint or was written by a newer version.
  init?(_ annex: ByteBuffer) {
    let read = annex.withUnsafeReadableBytes { bytes -> CheckpointNote? in
      guard (try? JSONScanner.value(bytes)) != nil else { return nil }
      var numbers: [String: UInt64] = [:]
      var place: ByteBuffer?
      JSONScanner.forEachMember(in: bytes) { name, range in
        let value = UnsafeRawBufferPointer(rebasing: bytes[range])
        if name == "place" { place = ByteBuffer(bytes: value) }
        numbers[name] = value.asText.flatMap { UInt64($0) }
        return true
      }
      guard let commit = numbers["commit"], let generation = numbers["generation"] else {
        return nil
      }
      var part: Part?
      if let index = numbers["part"] {
        guard let count = numbers["of"], let target = numbers["target"],
          let sequence = numbers["sequence"], index < count
        else { return nil }
        part = Part(index: index, count: count, target: ShardID(target), sequence: sequence)
      }
      var finished: Finished?
      if let began = numbers["began"], let ended = numbers["ended"] {
        finished = Finished(
          began: Timestamp(milliseconds: Int64(clamping: began)),
          ended: Timestamp(milliseconds: Int64(clamping: ended)),
          isRepeating: numbers["repeats"] == 1)
      }
      return CheckpointNote(
        commit: commit, generation: generation, part: part, finished: finished, place: place)
    }
    guard let read else { return nil }
    self = read
  }

  /// Extracts the generation from an otherwise unreadable checkpoint. Returns 0 if it has none.
  static func generation(ofUnreadable annex: ByteBuffer) -> UInt64 {
    annex.withUnsafeReadableBytes { bytes in
      var generation: UInt64?
      JSONScanner.forEachMember(in: bytes) { name, range in
        guard name == "generation" else { return true }
        generation = UnsafeRawBufferPointer(rebasing: bytes[range]).asText.flatMap { UInt64($0) }
        return false
      }
      return generation ?? 0
    }
  }
}

// MARK: - Recovery
//
// Determines from earlier runs' checkpoints where to resume, and which frames still have to be copied to their targets.

/// Performs no I/O. The caller adds the entries that it reads.
struct CheckpointFindings {
  /// The number of the latest complete commit.
  private(set) var commit: UInt64 = 0
  /// False if the latest commit is only in a target shard, where retention can remove it.
  private(set) var isInJournal = true
  private var generation: UInt64 = 0
  private var newest: ByteBuffer?
  private var finishedRun: CheckpointNote.Finished?
  /// When the latest commit became durable, or nil if there is none.
  private(set) var notedAt: Timestamp?
  /// The parts of the latest complete group in the journal.
  private(set) var group: [ConnectorJournal.Entry] = []
  private var open: [ConnectorJournal.Entry] = []

  /// Adds journal entries. The caller must add all of them, in order.
  mutating func add(journal entries: [ConnectorJournal.Entry]) {
    for entry in entries {
      if let part = entry.note.part {
        // A group that a crash left incomplete is discarded when the next group starts.
        if part.index == 0 || open.last?.note.commit != entry.note.commit { open = [] }
        open.append(entry)
        guard entry.note.isLastPart else { continue }
        group = open
        open = []
      } else {
        // All earlier groups had been copied when this checkpoint was written.
        group = []
      }
      add(entry)
    }
  }

  /// Handles a trim that occurred during the read. Later entries never continue an incomplete group from before the
  /// gap, even if they have its commit number, because the next run counts on from the last complete commit.
  mutating func passOverTrimmed() { open = [] }

  /// Whether any run has written a checkpoint.
  var isBegun: Bool { notedAt != nil }

  private mutating func add(_ entry: ConnectorJournal.Entry) {
    let note = entry.note
    notedAt = entry.timestamp
    commit = note.commit
    generation = note.generation
    newest = note.place
    finishedRun = note.finished
  }

  /// Returns the last run if it completed successfully and belongs to `generation`.
  func finished(of generation: UInt64) -> CheckpointNote.Finished? {
    self.generation == generation ? finishedRun : nil
  }

  /// Returns the position to resume from, or nil if `generation` has no commit and must start from the beginning.
  func place(of generation: UInt64) -> ByteBuffer? {
    self.generation == generation ? newest : nil
  }

  /// Adds the last frame that the connector appended to a target shard. The frame determines the position only if it is
  /// newer than everything in the journal.
  mutating func add(target entry: ConnectorJournal.Entry) {
    guard entry.note.part == nil, entry.note.commit > commit else { return }
    add(entry)
    isInJournal = false
  }

  /// Returns the parts of the latest group that never reached their target.
  /// - Parameter last: Returns the sequence of this connector's last frame in a target, or nil if there is none.
  func missing(_ last: (ShardID) -> UInt64?) -> [ConnectorJournal.Entry] {
    group.filter { entry in
      guard let part = entry.note.part else { return false }
      return last(part.target).map { part.sequence > $0 } ?? true
    }
  }
}

// MARK: - Appending
//
// Appends a connector's frames to one shard in order and exactly once, with several appends in flight.
//
// The shard rejects a gap in the sequence. If one frame is rejected temporarily, the frames after it are therefore
// rejected too, and all of them are resent in order.

/// Confined to one executor, on which it also replies.
package final class StampedAppender {
  package typealias Reply = (Result<Appended, AppendError>) -> Void
  private struct Entry {
    var draft: FrameDraft
    var sequence: UInt64
    var reply: Reply
    var outcome: Appended?
    var wasSent = false
  }
  private enum Pace {
    case flowing
    /// A frame was rejected temporarily. Nothing is sent until all appends in flight have completed.
    case stumbled
    /// The remaining frames will be resent after `retryDelay`.
    case resting
  }

  /// The maximum bytes in flight. More would only wait in the lane's queue and delay other writers.
  private static let windowBytes = 8 << 20
  private static let retryDelay = Duration.milliseconds(20)

  private let engine: Engine
  private let shard: Shard
  private let executor: any Executor
  private var entries: [Entry] = []
  /// The number of entries at the front of the queue that have been sent.
  private var sent = 0
  private var underWay = 0
  private var underWayBytes = 0
  private var pace = Pace.flowing
  /// Whether the shard has a batch from this run. Until then it would accept any sequence as the first.
  private var isEstablished = false
  private var failure: AppendError?

  init(to shard: Shard, engine: Engine, on executor: any Executor) {
    self.shard = shard
    self.engine = engine
    self.executor = executor
  }

  /// Queues a frame. `sequence` must be one greater than that of the previous frame.
  func append(_ draft: FrameDraft, sequence: UInt64, reply: @escaping Reply) {
    if let failure { return reply(.failure(failure)) }
    entries.append(Entry(draft: draft, sequence: sequence, reply: reply))
    send()
  }

  private func send() {
    // The reply can arrive synchronously and change any of these conditions.
    while pace == .flowing, failure == nil, sent < entries.count,
      underWay == 0 || (isEstablished && underWayBytes < Self.windowBytes)
    {
      let entry = entries[sent]
      entries[sent].wasSent = true
      sent += 1
      underWay += 1
      underWayBytes += entry.draft.byteCount
      let appender = Confined(self, to: executor)
      let (sequence, bytes) = (entry.sequence, entry.draft.byteCount)
      engine.append(
        // An earlier attempt may have sealed the frame before its owner rejected it.
        entry.wasSent ? entry.draft.reopened() : entry.draft, to: shard,
        if: AppendCondition(refusesGap: isEstablished), on: executor
      ) { appender.value.answered(sequence, bytes, $0) }
    }
  }

  private func answered(
    _ sequence: UInt64, _ bytes: Int, _ result: Result<Appended, AppendError>
  ) {
    underWay -= 1
    underWayBytes -= bytes
    guard failure == nil else { return }
    guard let index = entries.firstIndex(where: { $0.sequence == sequence }) else {
      preconditionFailure("received a result for frame \(sequence), which was never sent")
    }
    switch result {
    case .success(let appended):
      isEstablished = true
      entries[index].outcome = appended
      settle()
    case .failure(.busy), .failure(.sequenceGap): pace = .stumbled
    case .failure(let error): return fail(error)
    }
    guard pace == .stumbled, underWay == 0 else { return send() }
    pace = .resting
    let appender = Confined(self, to: executor)
    executor.schedule(after: Self.retryDelay) { appender.value.sendAgain() }
  }

  private func sendAgain() {
    pace = .flowing
    sent = 0
    send()
  }

  private func settle() {
    while let first = entries.first, let outcome = first.outcome {
      entries.removeFirst()
      sent -= 1
      first.reply(.success(outcome))
    }
  }

  /// Fails all queued frames without retrying. Their outcome is unknown until the next run recovers.
  private func fail(_ error: AppendError) {
    failure = error
    let left = entries
    entries = []
    for entry in left { entry.reply(.failure(error)) }
  }
}
