// The messages of a shard that starts in a pool, and its move to a dedicated log when it grows.
//
// A move copies nothing. The owner creates the dedicated log and ends the subject with a marker, which is fenced like
// any other message. Sequence numbers continue across the marker, so the writer and the readers do not notice it.
import StorageCore
import Wire

/// Confined to the shard's executor.
///
/// Invariants: the dedicated log is written only after the marker has been seen. At most one move is being prepared.
final class PooledLog: ShardMessages {
  private enum Move: Equatable {
    case notBefore(Duration)
    case preparing
    /// The dedicated log exists, and the next append writes the marker first.
    case prepared
  }

  private let shard: ShardID
  private let subject: PoolSubject
  private let dedicated: DedicatedLog
  private let context: LogContext
  private var move = Move.notBefore(.zero)
  /// The limit of the latest purge, while one is queued.
  private var queuedPurge: UInt64?
  /// Runs when the dedicated log may have been created after the shard's deletion.
  var removeAgain: (() -> Void)?
  /// Whether a relocation is still writing the log. It then starts with an ordinary append, and does not move.
  var isCopy = false

  init(_ log: ShardLogID, in pool: PoolID, _ context: LogContext) {
    subject = PoolSubject(log, in: pool, logs: context.logs, on: context.executor)
    dedicated = DedicatedLog(log, context)
    shard = log.shard
    self.context = context
  }

  private var executor: any Executor { context.executor }
  var pool: PoolID { subject.pool }
  var name: String { (continuation?.name) ?? pool.log.text }
  var movedAfter: UInt64? { subject.movedAfter }
  var hasMoved: Bool { movedAfter != nil }

  private var continuation: DedicatedLog? {
    guard let base = subject.movedAfter else { return nil }
    var log = dedicated
    log.base = base
    return log
  }

  // MARK: Appending

  /// Stores `first` unless the subject has messages. A later `append` of the same message then succeeds at once.
  func create(with first: LogAppend, reply: @escaping LogCallback<Void>) {
    precondition(subject.head.address == 0, "the subject has messages")
    write(first) { reply($0.failure == .sequenceMoved ? .success(()) : $0.map { _ in }) }
  }

  func append(_ append: LogAppend, reply: @escaping LogCompletion<UInt64>) {
    if let continuation { return continuation.append(append, reply: reply) }
    if isHead(append) { return executor.deliver(.success(subject.head.sequence), to: reply) }
    guard case .last(let expected) = append.expectation else { return claim(append, reply: reply) }
    guard expected == subject.head.sequence, expected > 0 || isCopy else {
      return executor.deliver(.failure(.sequenceMoved), to: reply)
    }
    guard case .prepared = move else {
      return write(append) { [self] result in
        if result.failure == .sequenceMoved { return resolveConflict(append, expected, reply) }
        if result.failure == nil { prepareMoveIfDue() }
        reply(result)
      }
    }
    subject.append(.moved, [], id: append.id + ".moved") { [self] result in
      if result.failure == .sequenceMoved { return resolveConflict(append, expected, reply) }
      guard result.failure == nil else { return reply(result) }
      context.pools.update { $0.moves += 1 }
      self.append(append, reply: reply)
    }
  }

  /// An unconditional append is tried after different predecessors, and needs another ID for each of them.
  private func id(of append: LogAppend, at sequence: UInt64) -> String {
    append.expectation == .anything ? "\(append.id).\(sequence)" : append.id
  }

  private func isHead(_ append: LogAppend) -> Bool {
    subject.head.id == id(of: append, at: subject.head.sequence)
  }

  private func write(_ append: LogAppend, reply: @escaping LogCallback<UInt64>) {
    subject.append(
      append.isSnapshot ? .snapshot : .frames, append.payload,
      id: id(of: append, at: subject.head.sequence + 1), reply: reply)
  }

  /// Appends after the newest message, whichever that is.
  private func claim(_ append: LogAppend, reply: @escaping LogCompletion<UInt64>) {
    subject.refresh(
      reply: onLocalSuccess(else: reply) { [self] in
        // A shard is registered after its first message, so an empty subject has lost its messages.
        guard subject.head.address > 0 else { return reply(.failure(.noLog)) }
        if hasMoved || isHead(append) { return self.append(append, reply: reply) }
        write(append) { result in
          reply(
            result.mapError {
              $0 == .sequenceMoved ? .undecided("another node is writing to the shard") : $0
            })
        }
      })
  }

  /// A marker fails the condition although it takes no sequence number, so the writer could not resolve that conflict.
  private func resolveConflict(
    _ append: LogAppend, _ expected: UInt64, _ reply: @escaping LogCompletion<UInt64>
  ) {
    subject.refresh { [self] result in
      if hasMoved || subject.head.sequence > expected { return self.append(append, reply: reply) }
      let reason =
        result.failure?.description ?? "the shard's last message is missing from the log \(name)"
      reply(.failure(.undecided(reason)))
    }
  }

  // MARK: Moving

  private var isMoveDue: Bool {
    !isCopy && removeAgain == nil && context.pools.shouldMove(subject.retainedBytes, outOf: pool)
      && context.pools.policy.isEligible(shard)
  }

  /// Appends continue in the pool meanwhile, and also after a failure.
  private func prepareMoveIfDue() {
    guard case .notBefore(let time) = move, isMoveDue, context.time.monotonic >= time else {
      return
    }
    move = .preparing
    let finish: LogCallback<Bool> = { [self] result in
      if Invariants.isEnabled { precondition(move == .preparing, "a move was prepared twice") }
      if result.failure != nil { context.pools.update { $0.failedMoves += 1 } }
      let retryAt =
        context.time.monotonic + context.options.pools.surveyEvery
        / (result.failure == nil ? 100 : 2)
      move = result == .success(true) ? .prepared : .notBefore(retryAt)
      removeAgain?()
    }
    subject.measure(
      reply: onLocalSuccess(else: finish) { [self] in
        guard isMoveDue, !hasMoved else { return finish(.success(false)) }
        context.pools.update { $0.dedicatedLogs += 1 }
        dedicated.create(
          reply: executor.confine(else: finish) { [self] in checkIsEmpty(reply: finish) })
      })
  }

  /// If the pool was restored to a time before an earlier move, the dedicated log has messages that do not continue it.
  private func checkIsEmpty(reply: @escaping LogCallback<Bool>) {
    dedicated.read(
      from: 1, snapshotsOnly: false, on: executor,
      reply: executor.confine(else: reply) { [self] messages in
        guard !messages.isEmpty else { return reply(.success(true)) }
        subject.refresh(
          reply: onLocalSuccess(else: reply) { [self] in
            guard !hasMoved else { return reply(.success(false)) }
            context.pools.update { $0.strayLog = dedicated.name }
            reply(.failure(.sequenceMoved))
          })
      })
  }

  // MARK: Reading and purging

  func read(
    from sequence: UInt64, snapshotsOnly: Bool, on reader: any Executor,
    reply: @escaping LogCompletion<[LoggedMessage]>
  ) {
    if let continuation, sequence > continuation.base {
      return continuation.read(
        from: sequence, snapshotsOnly: snapshotsOnly, on: reader, reply: reply)
    }
    subject.read(from: sequence, snapshotsOnly: snapshotsOnly, bytesMax: context.options.fetchBytes)
    {
      [self] result in
      guard case .success(nil) = result, let continuation else {
        return reader.run { reply(result.map { $0 ?? [] }) }
      }
      continuation.read(from: sequence, snapshotsOnly: snapshotsOnly, on: reader, reply: reply)
    }
  }

  func lastSnapshot(reply: @escaping LogCompletion<LoggedMessage?>) {
    guard let continuation else { return subject.lastSnapshot(reply: reply) }
    continuation.lastSnapshot(
      reply: executor.confine(else: reply) { [self] message in
        if let message { reply(.success(message)) } else { subject.lastSnapshot(reply: reply) }
      })
  }

  /// Old snapshots stay in the pool as long as the records before them, because they share the subject.
  func purge(frames: UInt64, snapshots: UInt64) {
    continuation?.purge(frames: frames, snapshots: snapshots)
    guard frames > subject.purgedBelow else { return }
    let isQueued = queuedPurge != nil
    queuedPurge = frames
    guard !isQueued else { return }
    var limit = frames
    let isAccepted = context.purges.value.add { [self] reply in
      limit = queuedPurge.take() ?? limit
      guard removeAgain == nil else { return executor.deliver(.success(()), to: reply) }
      subject.purge(below: limit, bytesMax: context.options.fetchBytes, reply: reply)
    }
    if !isAccepted { queuedPurge = nil }
  }
}
