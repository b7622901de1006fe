// Prepares a run: fences earlier runs, finds the latest checkpoint, and completes a partially copied group.
import EngineCore
import NIOCore
import Wire

/// The reason why a run cannot start or cannot continue writing.
package enum CheckpointFailure: Error, Equatable {
  /// The Engine did not grant the run, because the connector is assigned elsewhere.
  case refused(String)
  /// A later run of the same connector has started.
  case fenced
  /// A stream that the connector uses was deleted.
  case streamGone
  case stopping
  case append(AppendError)
  case read(LogError)
  /// The shard with this index now ends before the offset up to which it was already read.
  case shortened(shard: Int, tail: Offset, position: Offset)

  package init(_ error: AppendError) {
    switch error {
    case .staleProducer, .fenced: self = .fenced
    case .gone: self = .streamGone
    case .stopping: self = .stopping
    default: self = .append(error)
    }
  }
}

/// The recovered state that a run starts with.
package struct OpenedRun {
  package var journal: RunJournal
  /// The number of the last commit. The next commit must have a higher number.
  package var commit: UInt64
  /// The position to resume from, as stored by the last commit.
  package var position: ByteBuffer?
  /// The sequence of this connector's last frame in each target shard.
  var sequences: [ShardID: UInt64]
  var appenders: [ShardID: SequencedAppender]
  /// The position that a reset has discarded, if there has been no commit since.
  package var positionBeforeReset: ByteBuffer?
}

/// Confined to one executor until it has replied.
package final class RunOpener {
  package typealias Reply = (Result<OpenedRun, CheckpointFailure>) -> Void

  private let owner: JournalOwner
  private let generation: UInt64
  private let targets: [Shard]
  private let engine: Engine
  private let executor: any Executor
  private let remainder: (ByteBuffer) -> ByteBuffer?
  private let reply: Reply
  private var epoch: UInt64 = 0
  private var positions: [ShardID: ProducerPlace] = [:]
  private var recovery = CheckpointRecovery()

  /// - Parameters:
  ///   - generation: The current settings generation. Checkpoints of other generations are ignored.
  ///   - targets: Every shard that the connector can append to.
  ///   - remainder: Returns the part of a position that is still valid after a successful run.
  package static func begin(
    _ connector: Connector, generation: UInt64, targets: [Shard], engine: Engine,
    on executor: any Executor, remainder: @escaping (ByteBuffer) -> ByteBuffer? = { $0 },
    reply: @escaping Reply
  ) {
    begin(
      JournalOwner(connector, engine: engine), generation: generation, targets: targets,
      engine: engine, on: executor, remainder: remainder, reply: reply)
  }

  package static func begin(
    _ owner: JournalOwner, generation: UInt64, targets: [Shard], engine: Engine,
    on executor: any Executor, remainder: @escaping (ByteBuffer) -> ByteBuffer? = { $0 },
    reply: @escaping Reply
  ) {
    let opening = RunOpener(owner, generation, targets, engine, executor, remainder, reply)
    let confined = opening.confined
    owner.grantRun(executor) { grant in
      switch grant {
      case .granted(let epoch):
        confined.value.epoch = epoch
        confined.value.claim(0)
      case .refused(let reason): confined.value.reply(.failure(.refused(reason)))
      }
    }
  }

  private init(
    _ owner: JournalOwner, _ generation: UInt64, _ targets: [Shard], _ engine: Engine,
    _ executor: any Executor, _ remainder: @escaping (ByteBuffer) -> ByteBuffer?,
    _ reply: @escaping Reply
  ) {
    self.owner = owner
    self.generation = generation
    self.targets = targets
    self.engine = engine
    self.executor = executor
    self.remainder = remainder
    self.reply = reply
  }

  private var confined: Confined<RunOpener> { Confined(self, to: executor) }

  /// Claims the journal before the targets, so that a fenced run cannot start another group.
  private func claim(_ index: Int) {
    let shards = [owner.journal] + targets
    guard index < shards.count else { return readJournal() }
    let shard = shards[index]
    let opening = confined
    engine.claimProducer(
      owner.producer, epoch: epoch, in: shard, on: executor
    ) { result in
      switch result {
      case .success(let position):
        opening.value.positions[shard.id] = position
        opening.value.claim(index + 1)
      case .failure(let error): opening.value.reply(.failure(CheckpointFailure(error)))
      }
    }
  }

  private func readJournal() {
    let opening = confined
    RunJournal.read(
      owner, generation: generation, engine: engine, on: executor
    ) { result in
      switch result {
      case .success(let recovery):
        opening.value.recovery = recovery
        opening.value.refreshTails()
      case .failure(let error): opening.value.reply(.failure(.read(error)))
      }
    }
  }

  /// Refreshes the tails of the connector's streams. This must follow the journal read: the previous run may have
  /// continued until it was fenced, and no position that it stored may be beyond these tails.
  private func refreshTails() {
    let opening = confined
    engine.refresh(owner.streams.flatMap(\.shards), on: executor) { error in
      if let error { return opening.value.reply(.failure(CheckpointFailure(error))) }
      opening.value.readTarget(0)
    }
  }

  /// Reads this connector's last frame in each target, which can be newer than the journal.
  private func readTarget(_ index: Int) {
    guard index < targets.count else { return copyMissing() }
    let shard = targets[index]
    guard let offsets = positions[shard.id]?.offsets, offsets.lowerBound >= shard.earliest else {
      return readTarget(index + 1)
    }
    let opening = confined
    engine.read(shard, from: offsets.lowerBound, bytesMax: 1, on: executor) {
      let this = opening.value
      do throws(LogError) {
        // If the frame was trimmed along with its records, the journal's slightly older position is used.
        if let chunk = try $0.chunk() {
          let entries = try RunJournal.Entry.entries(
            in: chunk, from: offsets.lowerBound, generation: this.generation)
          if let entry = entries.first { this.recovery.add(target: entry) }
        }
      } catch {
        return this.reply(.failure(.read(error)))
      }
      this.readTarget(index + 1)
    }
  }

  private func copyMissing() {
    if let error = recovery.corruption(in: generation) { return reply(.failure(.read(error))) }
    var sequences = positions.mapValues(\.sequence)
    let missing = recovery.missing { sequences[$0] }
    for entry in recovery.group {
      guard let part = entry.checkpoint.part else { continue }
      sequences[part.target] = max(part.sequence, sequences[part.target] ?? 0)
    }
    let journal = RunJournal(
      of: owner, engine: engine, on: executor, epoch: epoch,
      generation: generation, after: positions[owner.journal.id]?.sequence ?? 0)
    let appenders = Dictionary(
      uniqueKeysWithValues: targets.map {
        ($0.id, SequencedAppender(to: $0, engine: engine, on: executor))
      })
    let hasFinished = recovery.finished(of: generation) != nil
    let position = recovery.position(of: generation)
    let opened = OpenedRun(
      journal: journal, commit: recovery.commit,
      position: hasFinished ? position.flatMap(remainder) : position, sequences: sequences,
      appenders: appenders, positionBeforeReset: recovery.position(before: generation))
    GroupCopy.copy(missing, journal, to: { appenders[$0] }) { [self] failure in
      if let failure { return reply(.failure(failure)) }
      if recovery.isInJournal, !hasFinished, !owner.keepsState { return reply(.success(opened)) }
      // Write the position to the journal now, because an idle run writes nothing and the target's frame could be
      // trimmed. This also clears the previous run's completion marker. A query always writes, which makes its epoch
      // durable and gives its first group a previous checkpoint.
      var checkpoint = journal.checkpoint(opened.commit, position: opened.position)
      if !owner.keepsState, let discarded = opened.positionBeforeReset {
        // A connector still needs this position if it crashes before its first commit after the reset.
        (checkpoint.generation, checkpoint.position) = (recovery.generation, discarded)
      }
      journal.append(checkpoint) { [self] result in
        reply(result.map { _ in opened }.mapError { CheckpointFailure($0) })
      }
    }
  }
}

/// Copies a group's frames from the journal to their target shards.
enum GroupCopy {
  /// Replies once all frames are durable. Skips frames whose target the connector no longer uses.
  static func copy(
    _ entries: [RunJournal.Entry], _ journal: RunJournal,
    to appender: (ShardID) -> SequencedAppender?, reply: @escaping (CheckpointFailure?) -> Void
  ) {
    var left = 1
    var failure: CheckpointFailure?
    func finish(_ result: Result<Appended, AppendError>?) {
      if case .failure(let error) = result { failure = failure ?? CheckpointFailure(error) }
      left -= 1
      if left == 0 { reply(failure) }
    }
    let producer = journal.owner.producer
    for entry in entries {
      guard let part = entry.checkpoint.part, let appender = appender(part.target) else { continue }
      left += 1
      let draft = FrameDraft(
        copying: entry.frame,
        producer: ProducerStamp(id: producer, epoch: journal.epoch, sequence: part.sequence),
        annex: nil)
      appender.append(draft, sequence: part.sequence, reply: finish)
    }
    finish(nil)
  }
}
