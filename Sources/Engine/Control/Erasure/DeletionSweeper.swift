// Removes the bytes of deleted resources for cascades, which cannot tell whether those resources had their keys.
import Synchronization
import Wire

/// The contents of the bucket `erasure-sweeps` (docs/dev/formats.md).
package struct PendingSweeps: Sendable {
  package static let bucket = "erasure-sweeps"
  /// The value of each origin's entry.
  package static let value = Array("1".utf8)
  /// The entry exists while a sweep waits.
  package static let obstacleKey = "obstacle"

  fileprivate var records: [MetaRecord] = []
  /// The reason that the running sweep has not finished, in full sentences.
  package fileprivate(set) var obstacle: String?

  package init() {}

  package static func key(of origin: ErasureOrigin) -> String { "\(origin.stream)-\(origin.id)" }

  /// The cascades and replays that wait for a sweep.
  package var origins: [ErasureOrigin] {
    records.compactMap { record in
      let numbers = record.key.split(separator: "-").compactMap { UInt64($0) }
      return numbers.count == 2 ? ErasureOrigin(stream: numbers[0], id: numbers[1]) : nil
    }
  }

  /// The time of the oldest request, which is the ID of its erasure.
  package var since: Timestamp? {
    origins.map(\.id).min().map { Timestamp(milliseconds: Int64(clamping: $0)) }
  }
}

/// Thread-safe. One sweep serves all requests that were stored before it began. In a cluster, the first node sweeps.
/// The task runs only while there are requests, and every step can be repeated by any node.
package final class DeletionSweeper: Sendable {
  private struct State {
    var isRunning = false
    /// Whether a request may have been stored since the task last read them.
    var hasNews = false
    var pending = PendingSweeps()
  }

  private static let pollInterval = Duration.seconds(5)
  private static let backoff = Backoff(from: .milliseconds(100), upTo: .seconds(2))

  private weak let engine: Engine?
  private let state = Mutex(State())

  fileprivate init(_ engine: Engine) { self.engine = engine }

  /// The requests as of a few seconds ago, or none if another node sweeps.
  package var ownRequests: PendingSweeps {
    engine?.isSweepingNode == true ? state.withLock { $0.pending } : PendingSweeps()
  }

  package func start() {
    engine?.meta.watch(PendingSweeps.bucket) { [weak self] _ in self?.wake() }
    wake()
  }

  fileprivate func wake() {
    let wasRunning = state.withLock { state in
      state.hasNews = true
      return exchange(&state.isRunning, with: true)
    }
    if !wasRunning { Task { await run() } }
  }

  private func run() async {
    while let engine, !engine.hasStopped {
      state.withLock { $0.hasNews = false }
      var delay = Self.pollInterval
      if let pending = try? await engine.pendingSweeps() {
        let isRunning = state.withLock { state in
          state.pending = pending
          state.isRunning = pending.since != nil || state.hasNews
          return state.isRunning
        }
        guard isRunning else { return }
        guard let since = pending.since else { continue }
        let now = engine.catalog.time.now
        let wait = since.isFarAhead(of: now) ? .zero : engine.settings.eraseInterval - (now - since)
        if wait > .zero {
          delay = min(delay, wait)
        } else if await sweep(for: pending, engine) {
          continue
        }
      }
      if !engine.hasStopped { await engine.sleep(delay) }
    }
  }

  /// Returns whether the requests were served and removed.
  private func sweep(for pending: PendingSweeps, _ engine: Engine) async -> Bool {
    guard engine.isSweepingNode, let store = engine.services.log.base as? any SweepingStore else {
      return false
    }
    let (lane, meta, shards) = (engine.lanes[0], engine.meta, engine.services.cluster?.shards)
    if engine.isClustered {
      let error: CatalogError? = await awaitReply { engine.catalog.catchUp(on: lane, then: $0) }
      guard error == nil else { return false }
    }
    let step = store.makeSweep { shards?[$0] != nil }
    var (attempts, reported) = (0, pending.obstacle)
    while true {
      guard engine.isSweepingNode else { return false }
      guard case .waiting(let failure) = await awaitReply(step) else { break }
      let reason = String(failure.description.prefix(1000))
      state.withLock { $0.pending.obstacle = reason }
      if reason != reported, !engine.hasStopped {
        let stored: Result<Revision, MetaError> = await awaitReply {
          meta.put(
            PendingSweeps.bucket, PendingSweeps.obstacleKey, Array(reason.utf8), if: .always,
            on: lane, reply: $0)
        }
        if stored.failure == nil { reported = reason }
      }
      attempts += 1
      if !engine.hasStopped { await engine.sleep(Self.backoff.delay(afterFailures: attempts)) }
    }
    // A request that was repeated meanwhile has another revision, and stays for the next sweep.
    let served: [(String, MetaCondition)] = pending.records.map { ($0.key, .at($0.revision)) }
    for (key, condition) in [(PendingSweeps.obstacleKey, .always)] + served {
      guard !engine.hasStopped else { return false }
      let removed: Result<Void, MetaError> = await awaitReply {
        meta.delete(PendingSweeps.bucket, key, if: condition, on: lane, reply: $0)
      }
      if case .conflict? = removed.failure { continue }
      if removed.failure != nil { return false }
    }
    return true
  }
}

extension Engine {
  package var deletionSweeper: DeletionSweeper { attachments.value { DeletionSweeper(self) } }

  fileprivate var isSweepingNode: Bool {
    !hasStopped && services.cluster.map { $0.ownerNodes.first == $0.node } != false
  }

  /// Makes the cascade or replay wait until the bytes of all resources that were deleted so far are gone.
  package func requestSweep(for origin: ErasureOrigin) async -> CatalogError? {
    let stored: Result<Revision, MetaError> = await awaitReply {
      meta.put(
        PendingSweeps.bucket, PendingSweeps.key(of: origin), PendingSweeps.value, if: .always,
        on: lanes[0], reply: $0)
    }
    deletionSweeper.wake()
    return stored.failure.map { .failed("\($0)", applied: .maybe) }
  }

  /// In a cluster, catch up with the catalog first to see the requests of other nodes.
  package func pendingSweeps() async throws -> PendingSweeps {
    var pending = PendingSweeps()
    for record in try await erasureList.records(in: PendingSweeps.bucket) {
      if record.key == PendingSweeps.obstacleKey {
        pending.obstacle = String(decoding: record.value, as: UTF8.self)
      } else {
        pending.records.append(record)
      }
    }
    return pending
  }
}
