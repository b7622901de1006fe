// Makes a source's records durable together with its state, as one commit: all of it, or nothing.
import Engine
import NIOCore
import Wire

/// Records for one shard, still open for a stamp and a note.
package struct TargetFrame {
  var shard: ShardID
  var builder: FrameBuilder

  package init(shard: ShardID, builder: FrameBuilder) {
    self.shard = shard
    self.builder = builder
  }
}

/// Lives on one executor. One for each run of a source.
package final class SourceWriter {
  /// Called when commits became durable, with their records and bytes; with 0 and 0 when a state did that came alone.
  package var committed: (_ records: Int, _ bytes: Int) -> Void = { _, _ in }
  /// Called once: nothing can be written any more.
  package var failed: (CheckpointFailure) -> Void = { _ in }
  /// How long the journal may be behind a state that lies in a target: retention may take that one.
  package var noteDelay = Duration.seconds(5)

  private typealias Queue = CommitQueue<ShardID, TargetFrame>
  private static let groupBytesMax = 16 << 20

  private let engine: Engine
  private let executor: any Executor
  private let journal: ConnectorJournal
  private let appenders: [ShardID: StampedAppender]
  private var sequences: [ShardID: UInt64]
  private var queue = Queue(groupBytesMax: SourceWriter.groupBytesMax)
  private var places: [UInt64: ByteBuffer] = [:]
  private var lastCommit: UInt64
  /// The newest commit that is durable, and where it leaves the source.
  private var durable: (commit: UInt64, place: ByteBuffer?)
  /// A state that came without records behind the last commit.
  private var loosePlace: ByteBuffer?
  /// `durable` has a state that came alone, and is durable once it is noted.
  private var isPlaceLoose = false
  private var isNoted = true
  private var isNoting = false
  private var noteTimer: ScheduledJob?
  private var whenIdle: (() -> Void)?
  private var runFinished: CheckpointNote.Finished?
  private var hasFailed = false

  package init(_ run: OpenedRun, engine: Engine, on executor: any Executor) {
    self.engine = engine
    self.executor = executor
    journal = run.journal
    appenders = run.appenders
    sequences = run.sequences
    lastCommit = run.commit
    durable = (run.commit, run.place)
  }

  /// Where the newest durable commit leaves the source.
  package var place: ByteBuffer? { durable.place }
  /// Bytes of records that wait to be durable.
  package var bytes: Int { queue.bytes }
  /// For the builders of frames that are committed here.
  package var extras: FrameExtras { journal.extras }

  /// Makes `frames` durable in the order of calls, and `states` with them: where the source goes on from then.
  package func commit(_ frames: [TargetFrame], _ states: ByteBuffer) {
    guard !hasFailed else { return }
    guard !frames.isEmpty else {
      loosePlace = states
      return settleIfIdle()
    }
    loosePlace = nil
    lastCommit += 1
    places[lastCommit] = states
    queue.add(
      Queue.Commit(
        frames: frames.map { ($0.shard, $0, $0.builder.valuesBytes) }, number: lastCommit))
    start()
  }

  /// Calls `then` once everything is durable and the journal says so.
  /// - Parameter finished: set if the source did all that it was to do.
  package func finish(_ finished: CheckpointNote.Finished?, then: @escaping () -> Void) {
    whenIdle = then
    runFinished = finished
    if finished != nil { isNoted = false }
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

  private func appender(of shard: ShardID) -> StampedAppender {
    guard let appender = appenders[shard] else { preconditionFailure("\(shard) is no target") }
    return appender
  }

  // MARK: One frame: the state rides in it

  private func appendDirectly(_ commit: Queue.Commit) {
    var frame = commit.frames[0].frame
    let note = journal.note(commit.number, place: places[commit.number])
    let sequence = nextSequence(in: frame.shard)
    let records = frame.builder.count
    let draft = frame.builder.finish(sequence: sequence, annex: note.encoded)
    appender(of: frame.shard).append(draft, sequence: sequence) { [self] result in
      switch result {
      case .success: finished([commit], records: records)
      case .failure(let error): fail(CheckpointFailure(error))
      }
    }
  }

  // MARK: Several: through the journal

  private func appendGroup(_ commits: [Queue.Commit]) {
    guard let number = commits.last?.number else { preconditionFailure("a group has commits") }
    var frames = commits.flatMap { $0.frames.map(\.frame) }
    let records = frames.reduce(0) { $0 + $1.builder.count }
    var left = frames.count
    var start: Offset?
    var lastStart = Offset.zero
    for index in frames.indices {
      let shard = frames[index].shard
      let isLast = index == frames.count - 1
      let part = CheckpointNote.Part(
        index: UInt64(index), count: UInt64(frames.count), target: shard,
        sequence: nextSequence(in: shard))
      let note = journal.note(number, part: part, place: isLast ? places[number] : nil)
      journal.append(&frames[index].builder, note) { [self] result in
        switch result {
        case .failure(let error): fail(CheckpointFailure(error))
        case .success(let appended):
          start = start ?? appended.offsets.lowerBound
          lastStart = appended.offsets.lowerBound
          left -= 1
          guard left == 0, let start else { return }
          copy(from: start, []) { [self] in
            // The last part stays, for it has the state.
            journal.trim(before: lastStart)
            finished(commits, records: records)
          }
        }
      }
    }
  }

  /// Reads the group back, as a run after a crash would, and copies it.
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

  // MARK: Afterwards

  private func finished(_ commits: [Queue.Commit], records: Int) {
    guard !hasFailed, let last = commits.last else { return }
    queue.finish(commits)
    durable = (last.number, places[last.number])
    for commit in commits { places[commit.number] = nil }
    isNoted = false
    committed(records, commits.reduce(0) { $0 + $1.bytes })
    start()
    settleIfIdle()
  }

  private func settleIfIdle() {
    guard queue.isIdle, !isNoting, !hasFailed else { return }
    if let place = loosePlace {
      loosePlace = nil
      if durable.place != place {
        durable.place = place
        isPlaceLoose = true
        isNoted = false
      }
    }
    if isNoted {
      noteTimer?.cancel()
      noteTimer = nil
      let then = whenIdle
      whenIdle = nil
      then?()
    } else if whenIdle != nil {
      note()
    } else if noteTimer == nil {
      let writer = Confined(self, to: executor)
      noteTimer = executor.schedule(after: noteDelay) {
        writer.value.noteTimer = nil
        writer.value.note()
      }
    }
  }

  /// Puts the newest state into the journal, so that it outlives the frame that it came in.
  private func note() {
    guard !isNoted, !isNoting, queue.isIdle, !hasFailed else { return }
    isNoted = true
    isNoting = true
    journal.append(journal.note(durable.commit, finished: runFinished, place: durable.place)) {
      [self] result in
      isNoting = false
      if case .failure(let error) = result { return fail(CheckpointFailure(error)) }
      // Whoever abandoned it meanwhile may be gone.
      guard !hasFailed else { return }
      if isPlaceLoose {
        isPlaceLoose = false
        committed(0, 0)
      }
      settleIfIdle()
    }
  }

  /// Writes nothing from now on; what is under way is found by the next run.
  package func abandon() {
    hasFailed = true
    noteTimer?.cancel()
  }

  private func fail(_ failure: CheckpointFailure) {
    guard !hasFailed else { return }
    abandon()
    failed(failure)
  }
}

// MARK: - The order of commits
//
// Which of a source's commits may be under way together, so that what a crash leaves has no hole.
//
// Every commit carries the source's whole state, and the newest one that is found decides where the source goes on. So
// a commit may be durable only if all before it are. Within one shard its order sees to that: commits of a single frame
// to one and the same shard follow each other at once, each with its state in the frame. Anything else waits until it
// is alone, and goes through the journal as one group.

/// A value; `Frame` is whatever its owner appends.
struct CommitQueue<Target: Hashable, Frame> {
  struct Commit {
    var frames: [(target: Target, frame: Frame, bytes: Int)]
    /// Counts up from commit to commit.
    var number: UInt64
    var bytes: Int { frames.reduce(0) { $0 + $1.bytes } }
  }
  enum Step {
    /// Append its one frame with the state in it; others may be under way.
    case direct(Commit)
    /// Append them as one group, through the journal; nothing else is under way.
    case group([Commit])
  }

  private static var groupCommitsMax: Int { 1000 }
  /// Commits that wait are one group up to about this many bytes.
  private let groupBytesMax: Int
  private var waiting: [Commit] = []
  private var waitingStart = 0
  private var directTarget: Target?
  private var underWay = 0
  private(set) var bytes = 0

  init(groupBytesMax: Int) { self.groupBytesMax = groupBytesMax }

  var isIdle: Bool { underWay == 0 && waitingStart == waiting.count }

  mutating func add(_ commit: Commit) {
    precondition(!commit.frames.isEmpty, "a commit has records")
    waiting.append(commit)
    bytes += commit.bytes
  }

  /// What may begin now; to be asked until nil after each `add` and `finish`.
  mutating func next() -> Step? {
    guard waitingStart < waiting.count else { return nil }
    let first = waiting[waitingStart]
    if canGoDirectly(first) {
      directTarget = first.frames[0].target
      underWay += 1
      drop(1)
      return .direct(first)
    }
    guard underWay == 0 else { return nil }
    var group: [Commit] = []
    var size = 0
    for commit in waiting[waitingStart...].prefix(Self.groupCommitsMax) {
      guard group.isEmpty || size + commit.bytes <= groupBytesMax else { break }
      group.append(commit)
      size += commit.bytes
    }
    directTarget = nil
    underWay = group.count
    drop(group.count)
    return .group(group)
  }

  /// These are durable where they belong.
  mutating func finish(_ commits: [Commit]) {
    underWay -= commits.count
    precondition(underWay >= 0, "more was finished than begun")
    bytes -= commits.reduce(0) { $0 + $1.bytes }
  }

  private func canGoDirectly(_ commit: Commit) -> Bool {
    guard commit.frames.count == 1 else { return false }
    let target = commit.frames[0].target
    if underWay > 0 { return directTarget == target }
    // Alone it could go in any case; with one behind it that goes elsewhere it is quicker as one of a group.
    let following = waitingStart + 1
    guard following < waiting.count else { return true }
    return waiting[following].frames.allSatisfy { $0.target == target }
  }

  private mutating func drop(_ count: Int) {
    waitingStart += count
    guard waitingStart > 64 || waitingStart == waiting.count else { return }
    waiting.removeFirst(waitingStart)
    waitingStart = 0
  }
}
