// Renews the store's claim, and decides from it whether this process may change the bucket.
import Engine
import Logging
import NIOCore
import S3
import Synchronization
import Wire

/// A starting process only watches the claim for two intervals. If the process runs on a clone, its original renews the
/// claim meanwhile, so the clone is the copy that stops. See docs/decisions/045-tiering.md.
final class ClaimKeeper: Sendable {
  private struct State {
    /// Whether the last successful comparison found no other catalog's claim.
    var mayAdd = false
    /// Monotonic. The permission expires, because another copy may claim the store while this process is stalled.
    var mayDeleteUntil: Duration?
    var failure: String?
    var supersededAt: Timestamp?
    var isStopped = false
  }

  private enum Phase {
    case watching(since: Duration?)
    /// `last` was the catalog's claim at the end of the previous round.
    case renewing(last: StoreClaim?)
  }

  private static let supersededReason = """
    another copy of this store has claimed the bucket, so this server changes no objects; restart \
    this server to give it a store ID of its own
    """
  /// A start must not depend on the bucket, so a slower response is left to the background check.
  private static let startWait = Duration.seconds(2)

  private let objects: MarkedBucket
  private let storeID: String
  private let identification: StoreIdentification
  private let interval: Duration
  private let logger: Logger
  private let clock = SystemTime()
  private let state = Mutex(State())

  /// Starts the renewals.
  init(
    _ objects: MarkedBucket, storeID: String, _ identification: StoreIdentification, logger: Logger
  ) {
    self.objects = objects
    self.storeID = storeID
    self.identification = identification
    self.logger = logger
    interval = min(
      .seconds(20), max(.milliseconds(500), identification.configuration.tier.uploadInterval))
    Task { await run() }
  }

  func stop() { state.withLock { $0.isStopped = true } }

  var conflict: (reason: String, since: Timestamp)? {
    state.withLock { $0.supersededAt }.map { (Self.supersededReason, $0) }
  }

  /// Returns nil if that is not decided yet.
  func permission(toDelete: Bool) -> Result<Void, ObjectError>? {
    let state = state.withLock { $0 }
    let mayDelete = state.mayDeleteUntil.map { clock.monotonic < $0 } ?? false
    if toDelete ? mayDelete : state.mayAdd { return .success(()) }
    return (state.isStopped ? "the server is stopping" : state.failure).map {
      .failure(.failed($0))
    }
  }

  /// Returns nil if the bucket has no claim or is unavailable.
  static func readAtStart(of storeID: String, in objects: MarkedBucket, on executor: any Executor)
    async -> StoreClaim?
  {
    let (results, sink) = AsyncStream.makeStream(of: StoreClaim?.self)
    Task { sink.yield(try? await read(of: storeID, in: objects)) }
    executor.schedule(after: startWait) { sink.finish() }
    for await claim in results { return claim }
    return nil
  }

  private static func name(of storeID: String) -> String { "\(storeID)/claim" }

  private static func read(of storeID: String, in objects: MarkedBucket) async throws -> StoreClaim?
  {
    let name = name(of: storeID)
    do {
      if let claim = StoreClaim(String(buffer: try await objects.get(name))) { return claim }
    } catch ObjectError.missing {
      return nil
    }
    throw ObjectError.failed("the object \(name) is corrupt; delete it if that persists")
  }

  private var isStopped: Bool { state.withLock { $0.isStopped } }

  private func run() async {
    var phase = Phase.watching(since: nil)
    while !isStopped {
      var delay = interval / 4
      do {
        if try await advance(&phase) { delay = interval }
      } catch {
        state.withLock { $0.failure = (error as? StartFailure)?.reason ?? "\(error)" }
        // An outage also keeps the original from renewing, so that time does not count.
        if case .watching = phase { phase = .watching(since: nil) }
      }
      if !isStopped { await identification.executor.pause(delay) }
    }
  }

  /// Returns whether this process holds the claim.
  private func advance(_ phase: inout Phase) async throws -> Bool {
    let start = clock.monotonic
    let found = try await Self.read(of: storeID, in: objects)
    guard !isStopped, let own = try await identification.update({ _ in }) else { return false }
    guard own.id == storeID, found?.supersedes(own.claim) != true else {
      if conflict == nil { logger.error("\(Self.supersededReason)") }
      phase = .watching(since: nil)
      state.withLock {
        ($0.mayAdd, $0.mayDeleteUntil, $0.supersededAt) = (false, nil, $0.supersededAt ?? clock.now)
      }
      throw ObjectError.failed(Self.supersededReason)
    }
    state.withLock { ($0.mayAdd, $0.failure, $0.supersededAt) = (true, nil, nil) }
    switch phase {
    case .watching(let since):
      phase = .watching(since: since ?? clock.monotonic)
      guard start - (since ?? start) >= (own.claim?.interval ?? .zero) * 2 else { return false }
      // Two copies may do this at once. The next round finds which one wrote last.
      if let claim = try await renew(found), claim != own.claim { phase = .renewing(last: claim) }
      return false
    case .renewing(let last):
      state.withLock { $0.mayDeleteUntil = clock.monotonic + interval * 2 }
      // In a cluster, one node's renewal suffices.
      let isRenewed = own.claim != last && own.claim == found
      phase = .renewing(last: isRenewed ? found : try await renew(found))
      return true
    }
  }

  /// Raises the claim only if the bucket has the current one, so a read-only clone never overtakes its original.
  private func renew(_ found: StoreClaim?) async throws -> StoreClaim? {
    guard !isStopped else { return nil }
    var random = SystemRandomNumberGenerator()
    let next = StoreClaim(after: found, nonce: random.next(), interval: interval)
    let stored = try await identification.update {
      if $0?.id == storeID, $0?.claim == found { $0?.claim = next }
    }
    guard stored?.id == storeID, let claim = stored?.claim else { return nil }
    try await objects.put(Self.name(of: storeID), ByteBuffer(string: claim.text))
    return claim
  }
}
