// Copies a shard's retained frames and its state to a new log, and commits the switch to that log.
//
// Appends continue until the copy has caught up. They are then held while the last frames and a state snapshot are
// stored. The commit is a marker at the end of the old log, which is conditional like every append of an owner.
import NIOCore
import StorageCore
import Wire

/// Confined to the shard's executor. The job's pending step keeps it alive.
///
/// Invariants: no message of the copy spans two ranges of the shard's index, and `starts` has the first message of
/// each range that was copied. The index therefore keeps its ranges, on which retention by age depends.
final class LogCopy {
  /// A copy that appends outrun holds them during all but one of this many steps.
  private static let stepsPerRelease = 16

  private let job: RelocationJob
  private let shard: ReplicatedShard
  private let target: any ShardMessages
  private var relocation: Relocation
  private let committed: () -> Void
  private var ids: MessageIDGenerator
  /// The last message of the copy.
  private var sequence: UInt64 = 0
  private var starts: [(offset: Offset, sequence: UInt64)] = []
  /// The offset after the copied records.
  private var end = Offset.zero
  /// The rate limit applies up to the tail that the shard had at the start.
  private let firstTail: Offset
  private var bytesLeft: Int
  /// The steps that catching up may take before appends are slowed down.
  private var spareSteps = stepsPerRelease
  private var hasCaughtUp = false
  private var isHolding = false
  private var stallTimer: ScheduledJob?

  init(
    _ job: RelocationJob, to target: any ShardMessages, _ relocation: Relocation,
    then committed: @escaping () -> Void
  ) {
    self.job = job
    self.target = target
    self.relocation = relocation
    self.committed = committed
    shard = job.shard
    ids = MessageIDGenerator(run: job.loop.random.next())
    (firstTail, bytesLeft) = (job.state.tail, job.state.summary.bytes)
  }

  func start() {
    let (from, tail) = (max(end, job.state.earliest), job.state.tail)
    job.status = .copying(at: from, end: tail)
    hasCaughtUp = hasCaughtUp || from == tail
    isHolding = hasCaughtUp || spareSteps < 0 && !spareSteps.isMultiple(of: Self.stepsPerRelease)
    shard.holdAppends(isHolding)
    stallTimer?.cancel()
    guard from == tail else { return copy(from: from) }
    guard shard.writer!.isQuiet else {
      job.after(.milliseconds(2)) { [self] in start() }
      return
    }
    storeSnapshot()
  }

  /// Gives the copy up if its next step keeps appends waiting for too long.
  private func limitPause() {
    stallTimer?.cancel()
    guard isHolding else { return }
    stallTimer = job.after(job.patience) { [job] in
      job.fail(.failed(action: "complete the copy", reason: "NATS responded too slowly"))
    }
  }

  // MARK: Frames

  private func copy(from offset: Offset) {
    let began = job.loop.time.monotonic
    limitPause()
    job.read(from: offset) { [self] read in
      guard let read else { return start() }
      var chunk = cut(read, at: job.state.index.end(ofRangeContaining: offset) ?? read.end)
      switch job.goal {
      case .erase(let mask): chunk = mask.apply(to: chunk) ?? chunk
      case .removeTrimmed(let before) where chunk.start < before:
        let frameEnd = chunk.part(from: chunk.start, bytesMax: 1).end
        return job.finish(.waiting(.retained(until: frameEnd)))
      case .removeTrimmed, .leave: break
      }
      if starts.isEmpty || chunk.start != end
        || chunk.start == job.state.index.range(containing: offset).offset
      {
        starts.append((chunk.start, sequence + 1))
      }
      end = chunk.end
      hasCaughtUp = hasCaughtUp || end == job.state.tail
      let (bytes, isPaced) = (chunk.byteCount, end < firstTail)
      spareSteps += isPaced ? 1 : -1
      store(chunk.buffers, isSnapshot: false) { [self] in
        job.pace(isPaced ? bytes : 0, since: began) { [self] in start() }
      }
    }
  }

  private func cut(_ chunk: FrameChunk, at end: Offset) -> FrameChunk {
    var bytes = 0
    chunk.forEachFrame { header, _ in if header.endOffset <= end { bytes += header.frameBytes } }
    return chunk.part(from: chunk.start, bytesMax: bytes)
  }

  // MARK: The snapshot and the commit

  private func storeSnapshot() {
    var state = job.state
    state.renumber(starts, through: sequence)
    let partBytesMax = min(job.loop.options.frameBytesMax, 1 << 20) - SnapshotPart.headerBytes
    var parts = SnapshotEncoder(state, partBytesMax: partBytesMax)
    let (first, count) = (sequence + 1, parts.count)
    func storePart(_ number: Int) {
      guard number < count else {
        state.skip(sequence)
        state.snapshot = ShardLogState.SnapshotLocation(
          last: sequence, first: first, position: state.position, bytes: parts.byteCount)
        return commit(state)
      }
      let part = SnapshotPart(
        shard: shard.id, epoch: job.epoch, previous: 0, first: number == 0 ? 0 : first,
        number: number, count: count, bytes: parts.current)
      parts.advance()
      store([part.message], isSnapshot: true) { storePart(number + 1) }
    }
    storePart(0)
  }

  private func commit(_ state: ShardLogState) {
    stallTimer?.cancel()
    if case .erase(let mask) = job.goal { relocation.erasure = mask.generation }
    // A shard that only leaves a pool does not wait for that pool's deletion, so it can promise nothing new.
    if case .leave = job.goal {} else { relocation.start = starts.first?.offset ?? state.tail }
    // From now on, only the old log can show whether the copy is in use.
    let discard = job.discardCopy.take()
    let decided = job.step { [self] (isCommitted: Bool) in
      if isCommitted { return committed() }
      job.discardCopy = discard
      job.fail(.failed(action: "commit the copy", reason: "NATS rejected the message"))
    }
    shard.relocate(to: relocation, target, state, reply: decided)
  }

  // MARK: Storing

  private func store(_ payload: [ByteBuffer], isSnapshot: Bool, then next: @escaping () -> Void) {
    let bytes = payload.reduce(0) { $0 + $1.readableBytes }
    guard job.checkRoom(for: max(bytes, bytesLeft)) else { return }
    bytesLeft -= bytes
    limitPause()
    let append = LogAppend(
      isSnapshot: isSnapshot, payload: payload, expectation: .last(sequence), id: ids.next())
    let expected = sequence + 1
    job.request(
      "copy the shard", { [self] in admit(append, bytes: bytes, as: expected, reply: $0) },
      then: { [self] (stored: UInt64) in
        guard stored == expected else {
          return job.fail(.failed(action: "copy the shard", reason: "its new log was changed"))
        }
        sequence = stored
        guard stored == 1, let pool = relocation.pool else { return next() }
        let (retirement, log) = (PoolRetirement(job.loop.context, run: 0), relocation.log)
        job.request(
          "copy the shard", { retirement.isOpen(pool, to: log, reply: $0) },
          then: { [job] (isOpen: Bool) in
            if isOpen { return next() }
            job.fail(.failed(action: "copy the shard", reason: "\(pool.log.text) was retired"))
          })
      })
  }

  private func admit(
    _ append: LogAppend, bytes: Int, as expected: UInt64, reply: @escaping LogCallback<UInt64>
  ) {
    guard let capacity = job.loop.logs.capacity else {
      return send(append, as: expected, reply: reply)
    }
    let decided = job.loop.executor.confine { [self] (isAdmitted: Bool) in
      guard isAdmitted else { return reply(.failure(.full(capacity.explanation))) }
      send(append, as: expected) { result in
        capacity.settle(bytes)
        reply(result)
      }
    }
    capacity.admit(bytes, reply: decided)
  }

  /// A conflict means that an earlier attempt was stored, which the message's ID confirms.
  private func send(_ append: LogAppend, as expected: UInt64, reply: @escaping LogCallback<UInt64>)
  {
    let executor = job.loop.executor
    let appended: LogCallback<UInt64> = { [target] result in
      guard result.failure == .sequenceMoved else { return reply(result) }
      target.read(
        from: expected, snapshotsOnly: false, on: executor,
        reply: executor.confine(else: reply) { (messages: [LoggedMessage]) in
          guard let found = messages.first, found.messageID == append.id else {
            return reply(.failure(.sequenceMoved))
          }
          reply(.success(found.sequence))
        })
    }
    target.append(append, reply: executor.confine(appended))
  }
}
