// Commits the records of a source or query atomically with its position.
import EngineCore
import NIOCore
import Wire

/// Records for one shard, to which a sequence and a checkpoint can still be added.
package struct TargetFrame {
  /// The journal's own ID for state, which stays in the journal and must precede the other frames of its commit.
  package var shard: ShardID
  package var builder: FrameBuilder

  package init(shard: ShardID, builder: FrameBuilder) {
    self.shard = shard
    self.builder = builder
  }
}

/// Confined to one executor. Each run of a source has its own writer.
package final class SourceWriter {
  /// Called when commits become durable. Both counts are 0 for a state without records.
  package var committed: (_ records: Int, _ bytes: Int) -> Void = { _, _ in }
  /// Called when a group is durable in the journal, before its records can become visible in their targets.
  package var willCopy: () -> Void = {}
  /// Called at most once, when the writer can no longer write.
  package var failed: (CheckpointFailure) -> Void = { _ in }
  /// How long a state can exist only in a target shard, where retention can remove it, before it is journaled.
  package var journalDelay = Duration.seconds(5)

  private typealias Queue = CommitQueue<ShardID, TargetFrame>
  private static let groupBytesMax = 16 << 20

  private let engine: Engine
  private let executor: any Executor
  private let journal: RunJournal
  private let appenders: [ShardID: SequencedAppender]
  private var sequences: [ShardID: UInt64]
  private var queue = Queue(groupBytesMax: SourceWriter.groupBytesMax)
  private let allowsDirectCommits: Bool
  private var positions: [UInt64: (states: ByteBuffer, label: Int)] = [:]
  private var base = PositionBase()
  package private(set) var lastCommit: UInt64
  /// The latest durable commit and the source's position after it.
  private var durable: (commit: UInt64, position: ByteBuffer?)
  /// A state that arrived after the last commit and has no records.
  private var stateWithoutRecords: (states: ByteBuffer, label: Int)?
  /// The label of the position in `durable`.
  private var label = 0
  /// The label of the latest position that a crash would not lose.
  package private(set) var durableLabel = 0
  /// Whether `durable` holds a state without records, which becomes durable only when it is journaled.
  private var hasUnjournaledState = false
  private var isJournaled = true
  private var isJournaling = false
  private var journalTimer: ScheduledJob?
  private var whenIdle: (() -> Void)?
  private var runFinished: RunCheckpoint.Finished?
  private var hasFailed = false
  /// Whether a group is being copied, so that readers may see only a part of it.
  package private(set) var isCopying = false
  private var afterCopy: [() -> Void] = []

  /// - Parameter allowsDirectCommits: Whether a commit of one frame may bypass the journal.
  package init(
    _ run: OpenedRun, allowsDirectCommits: Bool = true, engine: Engine, on executor: any Executor
  ) {
    self.allowsDirectCommits = allowsDirectCommits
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

  package var lastDurableCommit: UInt64 { durable.commit }

  /// Calls `then` as soon as no group is being copied, or when the writer fails.
  package func whenNotCopying(_ then: @escaping () -> Void) {
    if isCopying, !hasFailed { afterCopy.append(then) } else { then() }
  }

  /// An offset at or after the end of the durable commits in a target. Unless `isCopying`, it divides no commit.
  package func end(of shard: Shard) -> Offset { max(shard.tail, appenders[shard.id]?.end ?? .zero) }

  /// Commits `frames` together with `states`, the position to resume from. Commits become durable in call order.
  /// - Parameters:
  ///   - label: Becomes `durableLabel`. It must not decrease.
  ///   - needsJournal: Whether the position must be in the journal before readers can see the frames.
  package func commit(
    _ frames: [TargetFrame], _ states: ByteBuffer, label: Int = 0, needsJournal: Bool = false
  ) {
    guard !hasFailed else { return }
    guard !frames.isEmpty else {
      stateWithoutRecords = (states, label)
      return settleIfIdle()
    }
    stateWithoutRecords = nil
    lastCommit += 1
    positions[lastCommit] = (states, label)
    queue.add(
      Queue.Commit(
        frames: frames.map { ($0.shard, $0, $0.builder.valuesBytes) }, number: lastCommit,
        needsJournal: needsJournal || !allowsDirectCommits
          || frames[0].shard == journal.owner.journal.id))
    start()
  }

  /// Calls `then` once all commits are durable and the last position is in the journal.
  /// - Parameter finished: Set if the run completed successfully.
  package func finish(_ finished: RunCheckpoint.Finished?, then: @escaping () -> Void) {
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

  /// A query's journal is retained for its state, and a node of an earlier version would take a patch for no position.
  private var usesPatches: Bool {
    !journal.owner.keepsState && engine.catalog.layout.version == StoreFormat.latest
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
    var checkpoint = journal.checkpoint(commit.number, position: positions[commit.number]?.states)
    base.shorten(&checkpoint)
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
    let previous = journal.owner.keepsState ? journal.latest?.lowerBound : nil
    let count = frames.count
    let stateParts = frames.prefix { $0.shard == journal.owner.journal.id }.count
    var written: [Range<Offset>] = []
    let position = positions[number]?.states
    base.beginGroup(bytes: frames.reduce(0) { $0 + $1.builder.byteCount })
    let needsBase = !base.isEmpty
    for index in frames.indices {
      let shard = frames[index].shard
      let part = RunCheckpoint.Part(
        index: UInt64(index), count: UInt64(count), target: shard,
        sequence: index < stateParts ? 0 : nextSequence(in: shard), previous: previous)
      var checkpoint = journal.checkpoint(
        number, part: part, position: index == count - 1 ? position : nil)
      base.shorten(&checkpoint)
      base.addToGroup(checkpoint)
      journal.append(&frames[index].builder, checkpoint) { [self] result in
        switch result {
        case .failure(let error): fail(CheckpointFailure(error))
        case .success(let appended):
          written.append(appended.offsets)
          guard written.count == count else { return }
          isCopying = true
          willCopy()
          let (start, end) = (written[0].lowerBound, appended.offsets.upperBound)
          copy((written.dropFirst(stateParts).first?.lowerBound ?? end)..<end, []) { [self] in
            guard !hasFailed else { return }
            if usesPatches, !needsBase, base.isEmpty { journal.retain(from: nil) }
            journal.completed(start..<end, lastFrameAt: appended.offsets.lowerBound)
            finished(commits, records: records)
          }
        }
      }
    }
  }

  /// Reads the `remaining` parts of the group back from the journal, as recovery would, and copies it to its targets.
  private func copy(
    _ remaining: Range<Offset>, _ entries: [RunJournal.Entry], then: @escaping () -> Void
  ) {
    guard !hasFailed else { return }
    guard !remaining.isEmpty else {
      return GroupCopy.copy(entries, journal, to: { appenders[$0] }) { [self] failure in
        if let failure { return fail(failure) }
        then()
      }
    }
    let state = Confined((self, entries, then), to: executor)
    let (start, end) = (remaining.lowerBound, remaining.upperBound)
    engine.read(journal.owner.journal, from: start, bytesMax: Self.groupBytesMax, on: executor) {
      outcome in
      let (this, before, then) = state.value
      switch outcome {
      case .frames(let chunk):
        do throws(LogError) {
          // Any frames after the group belong to a later run.
          let entries = try RunJournal.Entry.entries(
            in: chunk, from: start, generation: this.journal.generation
          ).filter { $0.offsets.lowerBound < end }
          this.copy(min(chunk.end, end)..<end, before + entries, then: then)
        } catch {
          this.fail(.read(error))
        }
      // A later run has completed the group and trimmed it.
      case .trimmed: this.fail(.fenced)
      case .atTail, .beyondTail:
        this.fail(.read(.lost("the journal ends before a group that it has acknowledged")))
      case .failed(let error): this.fail(.read(error))
      }
    }
  }

  // MARK: Completion

  private func finished(_ commits: [Queue.Commit], records: Int) {
    guard !hasFailed, let last = commits.last else { return }
    queue.finish(commits)
    durable = (last.number, positions[last.number]?.states)
    label = positions[last.number]?.label ?? label
    durableLabel = label
    for commit in commits { positions[commit.number] = nil }
    (isJournaled, isCopying) = (false, false)
    for then in exchange(&afterCopy, with: []) { then() }
    committed(records, commits.reduce(0) { $0 + $1.bytes })
    start()
    settleIfIdle()
  }

  private func settleIfIdle() {
    guard queue.isIdle, !isJournaling, !hasFailed else { return }
    if let state = stateWithoutRecords.take() {
      if durable.position != state.states {
        (durable.position, label) = state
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
    var checkpoint = journal.checkpoint(
      durable.commit, finished: runFinished, position: durable.position)
    base.beginCheckpoint(&checkpoint)
    journal.append(checkpoint) { [self, checkpoint, label] result in
      isJournaling = false
      if case .failure(let error) = result { return fail(CheckpointFailure(error)) }
      // If the writer was abandoned in the meantime, its owner may no longer exist.
      guard !hasFailed else { return }
      durableLabel = max(durableLabel, label)
      if usesPatches, checkpoint.patch == nil, case .success(let appended) = result {
        base.adopt(checkpoint.position)
        journal.retain(from: base.isEmpty ? nil : appended.offsets.lowerBound)
      }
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
    for then in exchange(&afterCopy, with: []) { then() }
  }

  private func fail(_ failure: CheckpointFailure) {
    guard !hasFailed else { return }
    abandon()
    failed(failure)
  }
}
