// Reads and writes a connector's checkpoint journal, a dedicated shard that is read in full when a run starts.
import Engine
import NIOCore
import Wire

/// Confined to one executor. Each run has its own instance and its own epoch.
package final class ConnectorJournal {
  /// A frame that carries a checkpoint, read from the journal or from a target shard.
  struct Entry {
    var checkpoint: ConnectorCheckpoint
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
  private let appender: SequencedAppender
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
    appender = SequencedAppender(to: connector.journal, engine: engine, on: executor)
  }

  /// Reads the entire journal without modifying it.
  /// - Parameter generation: The current settings generation. Unreadable checkpoints of older generations are ignored.
  static func read(
    _ connector: Connector, generation: UInt64, engine: Engine, on executor: any Executor,
    reply: @escaping (Result<CheckpointRecovery, LogError>) -> Void
  ) {
    let reading = Confined(
      JournalScan(connector.journal, generation, engine, executor, reply), to: executor)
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
  package func checkpoint(
    _ commit: UInt64, part: ConnectorCheckpoint.Part? = nil,
    finished: ConnectorCheckpoint.Finished? = nil,
    position: ByteBuffer?
  ) -> ConnectorCheckpoint {
    ConnectorCheckpoint(
      commit: commit, generation: generation, part: part, finished: finished, position: position)
  }

  /// Appends the records of `builder` together with a checkpoint.
  func append(
    _ builder: inout FrameBuilder, _ checkpoint: ConnectorCheckpoint,
    reply: @escaping SequencedAppender.Reply
  ) {
    sequence += 1
    appender.append(
      builder.finish(sequence: sequence, annex: checkpoint.encoded), sequence: sequence,
      reply: reply)
  }

  /// Appends a checkpoint without records, then trims everything before it.
  package func append(_ checkpoint: ConnectorCheckpoint, reply: @escaping SequencedAppender.Reply) {
    // A frame must contain at least one record.
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array("null".utf8).withUnsafeBytes { builder.appendPlain($0) }
    append(&builder, checkpoint) { [self] result in
      if case .success(let appended) = result { trim(before: appended.offsets.lowerBound) }
      reply(result)
    }
  }

  /// Trims the journal before `offset`, after any trim that is in progress.
  func trim(before offset: Offset) {
    trimWanted = max(offset, trimWanted ?? .zero)
    continueTrim()
  }

  private func continueTrim() {
    guard !isTrimming, let before = trimWanted else { return }
    isTrimming = true
    trimWanted = nil
    let journal = Confined(self, to: executor)
    // A failed trim is harmless: the next run only has more to read.
    engine.trim(connector.journal, before: before, on: executor) { _ in
      journal.value.isTrimming = false
      journal.value.continueTrim()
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
    var corruption: LogError?
    chunk.forEachFrame { header, frame in
      guard header.baseOffset >= start, let annex = header.annex(in: frame) else { return }
      let document = ByteBuffer(bytes: annex)
      guard let checkpoint = ConnectorCheckpoint(document) else {
        guard ConnectorCheckpoint.generation(ofUnreadable: document) >= generation else { return }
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
      let entries = try ConnectorJournal.Entry.entries(
        in: chunk, from: start, generation: generation)
      if entries.contains(where: { $0.checkpoint.part == nil }) { corruption = nil }
      recovery.add(journal: entries)
    } catch {
      corruption = error
    }
  }
}
