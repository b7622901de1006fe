// Commits a source's records and its state atomically.
import Engine
import NIOCore
import Wire

/// Records for one shard, to which a sequence and a checkpoint can still be added.
package struct TargetFrame {
  var shard: ShardID
  var builder: FrameBuilder

  package init(shard: ShardID, builder: FrameBuilder) {
    self.shard = shard
    self.builder = builder
  }
}

/// Confined to one executor. Each run of a source has its own writer.
package final class SourceWriter {
  /// Called when commits become durable. Both counts are 0 for a state without records.
  package var committed: (_ records: Int, _ bytes: Int) -> Void = { _, _ in }
  /// Called at most once, when the writer can no longer write.
  package var failed: (CheckpointFailure) -> Void = { _ in }
  /// How long a state can exist only in a target shard, where retention can remove it, before it is journaled.
  package var journalDelay = Duration.seconds(5)

  private typealias Queue = CommitQueue<ShardID, TargetFrame>
  private static let groupBytesMax = 16 << 20

  private let engine: Engine
  private let executor: any Executor
  private let journal: ConnectorJournal
  private let appenders: [ShardID: SequencedAppender]
  private var sequences: [ShardID: UInt64]
  private var queue = Queue(groupBytesMax: SourceWriter.groupBytesMax)
  private var positions: [UInt64: ByteBuffer] = [:]
  private var lastCommit: UInt64
  /// The latest durable commit and the source's position after it.
  private var durable: (commit: UInt64, position: ByteBuffer?)
  /// A state that arrived after the last commit and has no records.
  private var stateWithoutRecords: ByteBuffer?
  /// Whether `durable` holds a state without records, which becomes durable only when it is journaled.
  private var hasUnjournaledState = false
  private var isJournaled = true
  private var isJournaling = false
  private var journalTimer: ScheduledJob?
  private var whenIdle: (() -> Void)?
  private var runFinished: ConnectorCheckpoint.Finished?
  private var hasFailed = false

  package init(_ run: OpenedRun, engine: Engine, on executor: any Executor) {
    self.engine = engine
    self.executor = executor
    journal = run.journal
    appenders = run.appenders
    sequences = run.sequences
    lastCommit = run.commit
    durable = (run.commit, run.position)
  }

  /// The source's position after the latest durable commit.
  package var position: ByteBuffer? { durable.position }
  /// The size of the records that are not durable yet.
  package var bytes: Int { queue.bytes }
  /// The metadata with which to build the frames for `commit`.
  package var extras: FrameExtras { journal.extras }

  /// Commits `frames` together with `states`, the position to resume from. Commits become durable in call order.
  package func commit(_ frames: [TargetFrame], _ states: ByteBuffer) {
    guard !hasFailed else { return }
    guard !frames.isEmpty else {
      stateWithoutRecords = states
      return settleIfIdle()
    }
    stateWithoutRecords = nil
    lastCommit += 1
    positions[lastCommit] = states
    queue.add(
      Queue.Commit(
        frames: frames.map { ($0.shard, $0, $0.builder.valuesBytes) }, number: lastCommit))
    start()
  }

  /// Calls `then` once all commits are durable and the last position is in the journal.
  /// - Parameter finished: Set if the run completed successfully.
  package func finish(_ finished: ConnectorCheckpoint.Finished?, then: @escaping () -> Void) {
    whenIdle = then
    runFinished = finished
    if finished != nil { isJournaled = false }
    settleIfIdle()
  }

  private func start() {
    while !hasFailed, let step = queue.next() {
      switch step {
      case .direct(let commit): appendDirectly(commit)
      case .group(let commits): appendGroup(commits)
      }
    }
  }

  private func nextSequence(in shard: ShardID) -> UInt64 {
    let next = (sequences[shard] ?? 0) + 1
    sequences[shard] = next
    return next
  }

  private func appender(of shard: ShardID) -> SequencedAppender {
    guard let appender = appenders[shard] else {
      preconditionFailure("\(shard) is not a target shard")
    }
    return appender
  }

  // MARK: Single-frame commits, which carry the state in the frame

  private func appendDirectly(_ commit: Queue.Commit) {
    var frame = commit.frames[0].frame
    let checkpoint = journal.checkpoint(commit.number, position: positions[commit.number])
    let sequence = nextSequence(in: frame.shard)
    let records = frame.builder.count
    let draft = frame.builder.finish(sequence: sequence, annex: checkpoint.encoded)
    appender(of: frame.shard).append(draft, sequence: sequence) { [self] result in
      switch result {
      case .success: finished([commit], records: records)
      case .failure(let error): fail(CheckpointFailure(error))
      }
    }
  }

  // MARK: Multi-frame commits, which are written to the journal first

  private func appendGroup(_ commits: [Queue.Commit]) {
    guard let number = commits.last?.number else {
      preconditionFailure("a group must have commits")
    }
    var frames = commits.flatMap { $0.frames.map(\.frame) }
    let records = frames.reduce(0) { $0 + $1.builder.count }
    var left = frames.count
    var start: Offset?
    var lastStart = Offset.zero
    for index in frames.indices {
      let shard = frames[index].shard
      let isLast = index == frames.count - 1
      let part = ConnectorCheckpoint.Part(
        index: UInt64(index), count: UInt64(frames.count), target: shard,
        sequence: nextSequence(in: shard))
      let checkpoint = journal.checkpoint(
        number, part: part, position: isLast ? positions[number] : nil)
      journal.append(&frames[index].builder, checkpoint) { [self] result in
        switch result {
        case .failure(let error): fail(CheckpointFailure(error))
        case .success(let appended):
          start = start ?? appended.offsets.lowerBound
          lastStart = appended.offsets.lowerBound
          left -= 1
          guard left == 0, let start else { return }
          copy(from: start, []) { [self] in
            // Keep the last part, because it holds the state.
            journal.trim(before: lastStart)
            finished(commits, records: records)
          }
        }
      }
    }
  }

  /// Reads the group back from the journal, as recovery would, and copies it to its targets.
  private func copy(
    from start: Offset, _ entries: [ConnectorJournal.Entry], then: @escaping () -> Void
  ) {
    let writer = Confined(self, to: executor)
    let after = Confined(then, to: executor)
    let before = Confined(entries, to: executor)
    engine.read(
      journal.connector.journal, from: start, bytesMax: Self.groupBytesMax, on: executor
    ) { outcome in
      let this = writer.value
      guard !this.hasFailed else { return }
      switch outcome {
      case .frames(let chunk):
        do throws(LogError) {
          let entries = try ConnectorJournal.Entry.entries(
            in: chunk, from: start, generation: this.journal.generation)
          this.copy(from: chunk.end, before.value + entries, then: after.value)
        } catch {
          this.fail(.read(error))
        }
      case .atTail:
        GroupCopy.copy(before.value, this.journal, to: { this.appenders[$0] }) { failure in
          if let failure { return this.fail(failure) }
          after.value()
        }
      case .trimmed, .beyondTail: preconditionFailure("only this run writes and trims the journal")
      case .failed(let error): this.fail(.read(error))
      }
    }
  }

  // MARK: Completion

  private func finished(_ commits: [Queue.Commit], records: Int) {
    guard !hasFailed, let last = commits.last else { return }
    queue.finish(commits)
    durable = (last.number, positions[last.number])
    for commit in commits { positions[commit.number] = nil }
    isJournaled = false
    committed(records, commits.reduce(0) { $0 + $1.bytes })
    start()
    settleIfIdle()
  }

  private func settleIfIdle() {
    guard queue.isIdle, !isJournaling, !hasFailed else { return }
    if let position = stateWithoutRecords {
      stateWithoutRecords = nil
      if durable.position != position {
        durable.position = position
        hasUnjournaledState = true
        isJournaled = false
      }
    }
    if isJournaled {
      journalTimer?.cancel()
      journalTimer = nil
      let then = whenIdle
      whenIdle = nil
      then?()
    } else if whenIdle != nil {
      checkpoint()
    } else if journalTimer == nil {
      let writer = Confined(self, to: executor)
      journalTimer = executor.schedule(after: journalDelay) {
        writer.value.journalTimer = nil
        writer.value.checkpoint()
      }
    }
  }

  /// Writes the latest state to the journal, so that it survives the removal of the frame that carried it.
  private func checkpoint() {
    guard !isJournaled, !isJournaling, queue.isIdle, !hasFailed else { return }
    isJournaled = true
    isJournaling = true
    journal.append(
      journal.checkpoint(durable.commit, finished: runFinished, position: durable.position)
    ) {
      [self] result in
      isJournaling = false
      if case .failure(let error) = result { return fail(CheckpointFailure(error)) }
      // If the writer was abandoned in the meantime, its owner may no longer exist.
      guard !hasFailed else { return }
      if hasUnjournaledState {
        hasUnjournaledState = false
        committed(0, 0)
      }
      settleIfIdle()
    }
  }

  /// Stops writing. The next run recovers any commits that are in flight.
  package func abandon() {
    hasFailed = true
    journalTimer?.cancel()
  }

  private func fail(_ failure: CheckpointFailure) {
    guard !hasFailed else { return }
    abandon()
    failed(failure)
  }
}
