// Reads and writes the journal of a connector, query or view: a dedicated shard from which each run recovers.
import EngineCore
import NIOCore
import Wire

/// Confined to one executor. Each run has its own instance and its own epoch.
package final class RunJournal {
  /// A frame that carries a checkpoint, read from the journal or from a target shard.
  struct Entry {
    var checkpoint: RunCheckpoint
    /// For a part of a group, the complete frame to copy to its target. Otherwise empty.
    var frame: ByteBuffer
    var offsets: Range<Offset>
    var timestamp: Timestamp
  }

  let owner: JournalOwner
  let engine: Engine
  let executor: any Executor
  /// The epoch of this run. Its appends are rejected once a later run has started.
  package let epoch: UInt64
  /// The generation of the connector's settings, which is written into every checkpoint.
  let generation: UInt64
  private let appender: SequencedAppender
  private var sequence: UInt64
  private var isTrimming = false
  /// The offset before which no checkpoint is needed.
  private var obsoleteBefore = Offset.zero
  private var trimmedBefore = Offset.zero
  /// The offset from which the journal holds state that is still needed, or nil if it holds none.
  private var retainedFrom: Offset?
  /// The offsets of the latest complete group or checkpoint that this run has written.
  package private(set) var latest: Range<Offset>?

  /// - Parameter sequence: The producer sequence of the owner's last frame in the journal.
  init(
    of owner: JournalOwner, engine: Engine, on executor: any Executor, epoch: UInt64,
    generation: UInt64, after sequence: UInt64
  ) {
    self.owner = owner
    retainedFrom = owner.keepsState ? .zero : nil
    self.engine = engine
    self.executor = executor
    self.epoch = epoch
    self.generation = generation
    self.sequence = sequence
    appender = SequencedAppender(to: owner.journal, engine: engine, on: executor)
  }

  /// Reads the latest commit from the journal without modifying it.
  /// - Parameter generation: The current settings generation. Unreadable checkpoints of older generations are ignored.
  package static func read(
    _ owner: JournalOwner, generation: UInt64, engine: Engine, on executor: any Executor,
    reply: @escaping (Result<CheckpointRecovery, LogError>) -> Void
  ) {
    let reading = Confined(
      JournalScan(owner.journal, generation, engine, executor, reply), to: executor)
    engine.refresh([owner.journal], on: executor) { error in
      if let error { return reading.value.reply(.failure(LogError(error))) }
      if owner.keepsState { return reading.value.proceedFromLatest() }
      reading.value.proceed(from: owner.journal.earliest)
    }
  }

  /// The deduplication metadata for this run's frames. The sequence is set when a frame is finished.
  var extras: FrameExtras {
    // A sequence is never reused for a different batch, so no digest is needed.
    FrameExtras(
      producer: ProducerStamp(id: owner.producer, epoch: epoch, sequence: 0),
      digest: BodyDigest(high: 0, low: 0))
  }

  /// Creates a checkpoint for this run's generation.
  package func checkpoint(
    _ commit: UInt64, part: RunCheckpoint.Part? = nil,
    finished: RunCheckpoint.Finished? = nil,
    position: ByteBuffer?
  ) -> RunCheckpoint {
    RunCheckpoint(
      commit: commit, generation: generation, part: part, finished: finished, position: position)
  }

  /// Appends the records of `builder` together with a checkpoint.
  func append(
    _ builder: inout FrameBuilder, _ checkpoint: RunCheckpoint,
    reply: @escaping SequencedAppender.Reply
  ) {
    sequence += 1
    appender.append(
      builder.finish(sequence: sequence, annex: checkpoint.encoded), sequence: sequence,
      reply: reply)
  }

  /// Appends a checkpoint without records, then trims everything before it.
  package func append(_ checkpoint: RunCheckpoint, reply: @escaping SequencedAppender.Reply) {
    // A frame must contain at least one record.
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array("null".utf8).withUnsafeBytes { builder.appendPlain($0) }
    append(&builder, checkpoint) { [self] result in
      if case .success(let appended) = result {
        completed(appended.offsets, lastFrameAt: appended.offsets.lowerBound)
      }
      reply(result)
    }
  }

  /// Records that a group or checkpoint is complete, and trims the journal before its last frame.
  func completed(_ offsets: Range<Offset>, lastFrameAt lastFrame: Offset) {
    if offsets.upperBound > latest?.upperBound ?? .zero { latest = offsets }
    obsoleteBefore = max(obsoleteBefore, lastFrame)
    continueTrim()
  }

  /// Keeps the journal from `offset` on, or allows all state to be trimmed if it is nil.
  package func retain(from offset: Offset?) {
    retainedFrom = offset
    continueTrim()
  }

  private func continueTrim() {
    let before = min(obsoleteBefore, retainedFrom ?? obsoleteBefore)
    guard !isTrimming, before > trimmedBefore else { return }
    isTrimming = true
    trimmedBefore = before
    let journal = Confined(self, to: executor)
    // A failed trim is harmless: the next run only has more to read.
    engine.trim(owner.journal, before: before, on: executor) { _ in
      journal.value.isTrimming = false
      journal.value.continueTrim()
    }
  }
}

extension RunJournal.Entry {
  /// Returns the entries in the frames of `chunk` from `start` on, in order.
  /// - Parameter generation: The current settings generation. Unreadable checkpoints of older generations are skipped,
  ///   so that a reset recovers the connector.
  /// - Throws: `.damaged` if a checkpoint is unreadable and no later one supersedes it.
  static func entries(
    in chunk: FrameChunk, from start: Offset, generation: UInt64
  ) throws(LogError) -> [Self] {
    var entries: [Self] = []
    var corruption: LogError?
    chunk.forEachFrame { header, frame in
      guard header.baseOffset >= start, let annex = header.annex(in: frame) else { return }
      let document = ByteBuffer(bytes: annex)
      guard let checkpoint = RunCheckpoint(document) else {
        guard RunCheckpoint.generation(ofUnreadable: document) >= generation else { return }
        corruption = .damaged(
          file: "shard \(header.shard)", position: Int(clamping: header.baseOffset.rawValue),
          "this version cannot read the connector's checkpoint; reset the connector to start from "
            + "the beginning")
        return
      }
      if checkpoint.part == nil { corruption = nil }
      let whole = UnsafeRawBufferPointer(rebasing: frame[..<header.frameBytes])
      entries.append(
        Self(
          checkpoint: checkpoint,
          frame: checkpoint.part == nil ? ByteBuffer() : ByteBuffer(bytes: whole),
          offsets: header.baseOffset..<header.endOffset, timestamp: header.timestamp))
    }
    if let corruption { throw corruption }
    return entries
  }
}

/// Reads a journal chunk by chunk and accumulates the recovery state.
private final class JournalScan {
  private static let readBytes = 4 << 20
  private let journal: Shard
  private let generation: UInt64
  private let engine: Engine
  private let executor: any Executor
  let reply: (Result<CheckpointRecovery, LogError>) -> Void
  private var recovery = CheckpointRecovery()
  /// An error from an earlier chunk. It is cleared if a later checkpoint supersedes that chunk.
  private var corruption: LogError?

  init(
    _ journal: Shard, _ generation: UInt64, _ engine: Engine, _ executor: any Executor,
    _ reply: @escaping (Result<CheckpointRecovery, LogError>) -> Void
  ) {
    self.journal = journal
    self.generation = generation
    self.engine = engine
    self.executor = executor
    self.reply = reply
  }

  /// Starts at the offset that the journal's last frame names, which skips all but the last two groups.
  func proceedFromLatest() {
    let (earliest, tail) = (journal.earliest, journal.tail)
    guard tail > earliest else { return proceed(from: earliest) }
    let reading = Confined(self, to: executor)
    engine.read(journal, from: Offset(tail.rawValue - 1), bytesMax: 1, on: executor) {
      [generation] outcome in
      guard case .frames(let chunk) = outcome,
        let last = try? RunJournal.Entry.entries(in: chunk, from: .zero, generation: generation)
          .last
      else { return reading.value.proceed(from: earliest) }
      let start = last.checkpoint.part.map { $0.previous ?? earliest } ?? last.offsets.lowerBound
      reading.value.proceed(from: start)
    }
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
        this.recovery.skipTrimmed()
        this.proceed(from: earliest)
      case .atTail, .beyondTail:
        this.reply(this.corruption.map { .failure($0) } ?? .success(this.recovery))
      case .failed(let error): this.reply(.failure(error))
      }
    }
  }

  private func add(_ chunk: FrameChunk, from start: Offset) {
    do throws(LogError) {
      let entries = try RunJournal.Entry.entries(
        in: chunk, from: start, generation: generation)
      if entries.contains(where: { $0.checkpoint.part == nil }) { corruption = nil }
      recovery.add(journal: entries)
    } catch {
      corruption = error
    }
  }
}
