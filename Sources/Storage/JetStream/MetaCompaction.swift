// Purges the catalog's tombstones in rounds, so that deleted names stop using space (docs/design/cluster.md#pools).
import NIOCore
import StorageCore
import Wire

/// A round is a message that replaces the previous round and contains its sequence number, the horizon.
///
/// Invariants: only tombstones before the horizon are purged, and all of them are purged before the next round. A watch
/// that delivers every round therefore misses no deletion. Confined to one executor.
final class MetaCompaction {
  /// No entry can have this subject.
  static let subject = "meta.round"
  /// Purges delay the other changes of the catalog, including the nodes' heartbeats.
  private static let concurrentPurgesMax = 8

  private let logs: any ReplicatedLogs
  private let contents: MetaContents
  private let executor: any Executor
  private var lastRound: UInt64 = 0
  private(set) var horizon: UInt64 = 0
  /// This node has purged the tombstones before this sequence number.
  private var purgedBelow: UInt64 = 0
  /// The round that was current at the previous tick.
  private var roundAtTick: UInt64?
  private var isPurging = false
  private var isStopped = false
  private var schedule: (interval: Duration, isDue: () -> Bool)?

  init(_ logs: any ReplicatedLogs, _ contents: MetaContents, on executor: any Executor) {
    self.logs = logs
    self.contents = contents
    self.executor = executor
  }

  /// Must succeed before the watch starts. A new watch does not need the tombstones that precede the current round.
  func load(reply: @escaping LogCallback<Void>) {
    logs.last(
      JetStreamMeta.log, subject: Self.subject, on: executor,
      reply: executor.confine { [self] in reply($0.map { lastRound = $0?.sequence ?? 0 }) })
  }

  /// - Parameter isDue: whether this node should purge. It is safe for several nodes to do so at once.
  func start(every interval: Duration, while isDue: @escaping () -> Bool) {
    schedule = (interval, isDue)
    tick()
  }

  func stop() {
    isStopped = true
    schedule = nil
  }

  /// Applies a round from the watch. Returns false if the watch skipped a round, and may thus have missed deletions.
  func receive(_ round: LoggedMessage) -> Bool {
    // Until the node has started, a watcher may still register and need the tombstones.
    if schedule != nil { contents.removeTombstones(below: horizon) }
    horizon = UInt64(String(buffer: round.payload)) ?? horizon
    let isConsecutive = horizon <= lastRound
    lastRound = round.sequence
    purge()
    return isConsecutive
  }

  // MARK: Purging

  /// Runs twice per interval, and starts a round once the current one has lasted from one tick to the next.
  private func tick() {
    guard let (interval, isDue) = schedule else { return }
    after(interval / 2) { [self] in tick() }
    defer { roundAtTick = lastRound }
    purge()
    guard isDue(), roundAtTick == lastRound, purgedBelow >= horizon,
      !contents.sequences(in: horizon ..< .max, deleted: true).isEmpty
    else { return }
    logs.append(
      [ByteBuffer(string: "\(lastRound)")], to: Self.subject, of: JetStreamMeta.log,
      if: .lastOfSubject(lastRound), messageID: "round after \(lastRound)", isRemoval: false,
      on: executor
    ) { _ in }
  }

  private func purge() {
    guard !isPurging, purgedBelow < horizon, schedule?.isDue() == true else { return }
    isPurging = true
    let end = horizon
    let finish: LogCallback<Void> = { [self] result in
      isPurging = false
      if result.failure == nil { purgedBelow = end }
    }
    inBatches(
      contents.sequences(in: purgedBelow..<end, deleted: true)[...], of: Self.concurrentPurgesMax,
      reply: finish
    ) { [self] tombstone, done in
      retrying(done) { [self] in
        logs.purge(
          JetStreamMeta.log, subject: tombstone.subject.text, below: tombstone.sequence + 1,
          on: executor, reply: $0)
      }
    }
  }

  // MARK: Recovering from a skipped round

  /// Compares each entry before the horizon with the log's leader, and calls `apply` with each change that it finds.
  func findMissedChanges(apply: @escaping (LoggedMessage) -> Void, then: @escaping () -> Void) {
    let end = horizon
    let finish: LogCallback<Void> = { [self] result in
      if result.failure == nil { return then() }
      after(.seconds(1)) { [self] in findMissedChanges(apply: apply, then: then) }
    }
    inBatches(contents.sequences(in: 0..<end, deleted: false)[...], reply: finish) {
      [self] entry, done in
      let subject = entry.subject.text
      let compare: LogCallback<LoggedMessage?> = onLocalSuccess(else: done) { [self] stored in
        let current =
          stored
          ?? LoggedMessage(sequence: end, subject: subject, isRemoval: true, payload: ByteBuffer())
        if current.sequence > entry.sequence, contents[entry.subject]?.sequence == entry.sequence {
          apply(current)
        }
        done(.success(()))
      }
      retrying(compare) { [self] in
        logs.last(JetStreamMeta.log, subject: subject, on: executor, reply: $0)
      }
    }
  }

  // MARK: Requests

  /// Repeats an idempotent request until the servers respond. After `stop`, it never replies.
  private func retrying<Value: Sendable>(
    _ reply: @escaping LogCallback<Value>,
    _ request: @escaping (@escaping LogCompletion<Value>) -> Void
  ) {
    guard !isStopped else { return }
    request(
      executor.confine { [self] result in
        guard case .failure(.undecided) = result else { return reply(result) }
        after(.milliseconds(200)) { [self] in retrying(reply, request) }
      })
  }

  private func after(_ delay: Duration, _ job: @escaping () -> Void) {
    let job = Confined(job, to: executor)
    executor.schedule(after: delay) { job.value() }
  }
}
