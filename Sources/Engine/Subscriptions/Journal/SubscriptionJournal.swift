// Writes change sets and snapshots, and holds back the replies and deliveries that depend on them until the commit.
import DequeModule
import EngineCore
import NIOCore
import Wire

/// Exists from a successful load until the owner leaves its active phase.
final class SubscriptionJournal {
  typealias Completion = (Result<Offset, SubscriptionError>) -> Void

  /// The effects of committing one change set or snapshot.
  private struct Effects {
    var replies: [(statuses: [SettleStatus], reply: SubscriptionReply<[SettleStatus]>)] = []
    var deliveries: [PendingDelivery] = []
    /// Each completion receives the offset of the set's first record.
    var completions: [Completion] = []
    /// Whether the set came from the dispatcher, which must then be notified of the commit.
    var hasChanges = true
    /// For a snapshot, the offset before which the journal is no longer needed.
    var trimBefore: Offset?

    func sendReplies(failingWith error: SubscriptionError? = nil) {
      for (statuses, reply) in replies { reply(error.map { .failure($0) } ?? .success(statuses)) }
    }
  }

  private enum State {
    case open(JournalWriter)
    /// The subscription has moved to another node, but these sets had already been sent.
    case draining(Deque<Effects>, done: () -> Void)
    case closed
  }

  private let owner: SubscriptionOwner
  private let engine: Engine
  private var state = State.closed
  /// The sets that were passed to the writer, oldest first.
  private var uncommitted = Deque<Effects>()
  /// The effects of the changes that are still in the dispatcher.
  private var next = Effects()
  private(set) var notes: JournalNotes
  /// The offset of the last durable snapshot.
  private var committedBase: Offset
  /// The endpoint's state that the next flush writes.
  private var nextEndpoint: String?
  /// The offset at which the current rewrite began, and the attempts that have been stored since.
  var rewrite: (start: Offset, attempts: [AttemptBatch])?

  init(_ owner: SubscriptionOwner, _ engine: Engine, after loaded: JournalLoader.Outcome) {
    self.owner = owner
    self.engine = engine
    notes = loaded.notes
    committedBase = loaded.notes.base
    let writer = JournalWriter(
      engine, owner.subscription.journal, end: loaded.end,
      bytesSinceSnapshot: loaded.bytesSinceSnapshot,
      snapshotBytes: loaded.snapshotBytes, snapshotAfterBytes: owner.tuning.snapshotAfterBytes
    ) { [self] in writerFailed($0) }
    state = .open(writer)
  }

  private var writer: JournalWriter? { if case .open(let writer) = state { writer } else { nil } }

  var isFull: Bool { writer?.isFull ?? true }
  var isSnapshotDue: Bool { writer?.isSnapshotDue ?? false }
  var isIdle: Bool { uncommitted.isEmpty }
  var owesReplies: Bool { !uncommitted.isEmpty || !next.replies.isEmpty }

  func afterCommit(send statuses: [SettleStatus], to reply: SubscriptionReply<[SettleStatus]>) {
    next.replies.append((statuses, reply))
  }

  func afterCommit(deliver delivery: PendingDelivery) { next.deliveries.append(delivery) }

  func afterCommit(_ completion: @escaping Completion) { next.completions.append(completion) }

  func append(_ changes: DispatchChanges) {
    guard let writer else { return }
    uncommitted.append(next)
    next = Effects()
    write(JournalFormat.records(of: changes, bytesMax: writer.recordBytesMax))
  }

  private func write(
    _ records: [ByteBuffer], headers: JournalNotes.Headers = [], isSnapshot: Bool = false
  ) {
    var headers = headers
    if !notes.closed.isEmpty { headers.append((JournalNotes.baseHeader, "\(committedBase)")) }
    let bytes = writer?.append(records, headers: headers, isSnapshot: isSnapshot) { [self] in
      committed(at: $0)
    }
    notes.count(bytes: bytes ?? 0)
  }

  /// Stores a webhook's state before the changes that are still in the dispatcher.
  func setEndpoint(_ endpoint: String) { nextEndpoint = endpoint }

  func flushEndpoint() {
    if let nextEndpoint { appendNote(endpoint: nextEndpoint, attempts: nil) { _ in } }
  }

  /// Appends an empty change set whose headers contain a webhook's state and attempts.
  func appendNote(endpoint: String, attempts: AttemptBatch?, then completion: @escaping Completion)
  {
    guard let writer else { return completion(.failure(.fenced)) }
    nextEndpoint = nil
    if let attempts { rewrite?.attempts.append(attempts) }
    uncommitted.append(Effects(completions: [completion], hasChanges: false))
    write(
      JournalFormat.records(of: DispatchChanges(), bytesMax: writer.recordBytesMax),
      headers: notes.add(endpoint: endpoint, attempts: attempts, now: owner.services.time.now))
  }

  /// Handles the effects of requests that left nothing to journal.
  func flushWithoutChanges() {
    // These batches were formed earlier and then reassigned, so they wait for the set that is already in flight.
    if let last = uncommitted.indices.last {
      uncommitted[last].deliveries += next.deliveries
      next.deliveries = []
    }
    // A reply may add another reply to `next`, so the list is cleared first.
    let effects = next
    next.replies = []
    effects.sendReplies()
  }

  /// Appends a snapshot after the earlier change sets. When it is durable, the records before it are trimmed, except
  /// for those that a webhook keeps as its attempt history.
  /// - Parameter endedAt: The time from which the attempts before the snapshot age, if that is not now.
  func appendSnapshot(
    of state: DispatchState, endedAt: Timestamp? = nil, then completion: @escaping Completion
  ) {
    guard let writer else { return }
    let isWebhook = owner.subscription.spec.webhook != nil
    let now = owner.services.time.now
    let headers = notes.startSegment(
      at: writer.end, isWebhook: isWebhook, now: endedAt ?? now,
      steadyNow: isWebhook ? engine.steadyTime(over: AttemptRetention.age) : now)
    let trimBefore = notes.closed.first?.offsets.lowerBound ?? writer.end
    uncommitted.append(
      Effects(completions: [completion], hasChanges: false, trimBefore: trimBefore))
    let bytesMax = min(JournalFormat.partBytesMax, writer.recordBytesMax)
    write(
      JournalFormat.snapshot(of: state, partBytesMax: bytesMax), headers: headers, isSnapshot: true)
  }

  func beginRewrite() -> Offset {
    let start = writer?.end ?? .zero
    rewrite = (start, [])
    return start
  }

  /// Appends a snapshot that makes the journal before it obsolete, followed by the attempts. A crash in between loses
  /// the attempts, but no delivery state. `completion` receives the offset of that snapshot.
  func finishRewrite(
    with state: DispatchState, attempts: [(batch: AttemptBatch, time: Timestamp)],
    then completion: @escaping Completion
  ) {
    guard let start = writer?.end, let later = rewrite.take()?.attempts else {
      return completion(.failure(.fenced))
    }
    notes.forgetAttempts()
    guard owner.subscription.spec.webhook != nil, let endpoint = notes.endpoint else {
      return appendSnapshot(of: state, then: completion)
    }
    appendSnapshot(of: state) { _ in }
    func day(_ time: Timestamp) -> Int64 {
      time.milliseconds / AttemptRetention.segmentAge.milliseconds
    }
    for (index, (batch, time)) in attempts.enumerated() {
      appendNote(endpoint: endpoint, attempts: batch) { _ in }
      // Segments expire as a whole, so old attempts must not share one with new attempts.
      let next = attempts.dropFirst(index + 1).first?.time ?? owner.services.time.now
      if isSnapshotDue || day(next) != day(time) {
        appendSnapshot(of: state, endedAt: time) { _ in }
      }
    }
    for batch in later { appendNote(endpoint: endpoint, attempts: batch) { _ in } }
    appendNote(endpoint: endpoint, attempts: nil) { result in completion(result.map { _ in start })
    }
  }

  private func committed(at offset: Offset) {
    if case .draining(var sets, let done) = state {
      let effects = sets.removeFirst()
      state = sets.isEmpty ? .closed : .draining(sets, done: done)
      if sets.isEmpty { done() }
      return effects.sendReplies()
    }
    guard writer != nil, let session = owner.active?.session else { return }
    owner.journalCommitted()
    let effects = uncommitted.removeFirst()
    if effects.hasChanges { session.dispatcher.committed(now: owner.now) }
    owner.stats.markFloorsMoved()
    effects.sendReplies()
    for delivery in effects.deliveries {
      delivery.isDurable = true
      owner.sender.sendIfReady(delivery)
    }
    if let before = effects.trimBefore {
      committedBase = offset
      engine.trim(owner.subscription.journal, before: before, on: owner.executor) { _ in }
    }
    for completion in effects.completions { completion(.success(offset)) }
    if !session.replays.isEmpty { session.refreshReplays() }
    owner.deadLetterWatcher?(session.dispatcher.history.total)
    owner.schedulePass()
  }

  private func writerFailed(_ error: AppendError) {
    let (previous, error) = (state, SubscriptionError(error, of: owner.subscription))
    state = .closed
    switch previous {
    case .open: owner.backOff(after: error)
    case .draining(let sets, let done):
      done()
      for effects in sets { effects.sendReplies(failingWith: error) }
    case .closed: break
    }
  }

  /// Stops writing, but lets the sets that were already sent report their real outcome. If such an ack were reported
  /// as not applied, the client would repeat it and the next owner would reject it as stale.
  /// - Returns: Whether there are such sets. Only then is `done` called, after the last one.
  func drain(then done: @escaping () -> Void) -> Bool {
    guard let count = writer?.stopSending() else { return false }
    state =
      count == 0
      ? .closed
      : .draining(Deque(uncommitted.prefix(count).map { Effects(replies: $0.replies) }), done: done)
    for index in 0..<count { uncommitted[index].replies = [] }
    return count > 0
  }

  /// Fails everything that is waiting for a commit, except for the replies that `drain` has kept.
  func close(failingWith error: SubscriptionError) {
    if let writer {
      writer.abandon()
      state = .closed
    }
    let failed = Array(uncommitted) + [next]
    (uncommitted, next) = ([], Effects())
    for effects in failed {
      effects.sendReplies(failingWith: error)
      for completion in effects.completions { completion(.failure(error)) }
      // An incomplete delivery is still being read, and is abandoned when that read finishes.
      for delivery in effects.deliveries where delivery.isComplete {
        owner.sender.abandon(delivery)
      }
    }
  }
}
