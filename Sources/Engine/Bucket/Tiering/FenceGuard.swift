// Rejects every change to the bucket once another store has taken it over.
import Engine
import Logging
import Synchronization
import Wire

/// The fences are read when a change is about to be sent, so an idle store need not poll them.
final class FenceGuard: Sendable {
  /// How long one listing of the fences admits further changes.
  static let validity = Duration.seconds(1)
  /// Stands for the successor if the claim is revoked, but the fence is lost.
  static let unknownSuccessor = "(ID unknown)"

  private struct State {
    /// Monotonic.
    var clearUntil: Duration?
    /// Never reset.
    var fenced: (reason: String, since: Timestamp)?
    var watcher: (@Sendable () -> Void)?
  }

  private let objects: GuardedBucket
  private let identification: StoreIdentification
  private let context: BucketContext
  private let state = Mutex(State())

  init(_ objects: GuardedBucket, _ identification: StoreIdentification) {
    self.objects = objects
    self.identification = identification
    context = identification.context
  }

  var fenced: (reason: String, since: Timestamp)? { state.withLock { $0.fenced } }

  /// Calls `watcher` on any thread once the store is fenced, or immediately if it already is.
  func whenFenced(_ watcher: @escaping @Sendable () -> Void) {
    state.withLock { $0.watcher = watcher }
    if fenced != nil { watcher() }
  }

  var notice: BucketNotice? {
    fenced.map {
      BucketNotice(
        .fenced,
        """
        This store is fenced: \($0.reason). It rejects appends, runs no webhooks or connectors, \
        and its records in the bucket can disappear.
        """,
        nextStep: """
          Send clients to the new server, copy any records that only this one has, and shut it \
          down. To make this store the owner again, restart it with --tier-take-over-force.
          """, since: $0.since)
    }
  }

  func admit(_ access: GuardedBucket.Access, _ reply: @escaping GuardedBucket.Reply<Void>) {
    let clearUntil = state.withLock { $0.fenced == nil ? $0.clearUntil : nil }
    if access == .read || clearUntil.map({ context.time.monotonic < $0 }) == true {
      return reply(.success(()))
    }
    context.spawn { [self] in
      do throws(ObjectError) {
        try await check()
        reply(.success(()))
      } catch {
        reply(.failure(error))
      }
    }
  }

  /// Reads the fences, and throws if this store was replaced.
  @discardableResult
  func check() async throws(ObjectError) -> Fences {
    if let fenced { throw .failed(fenced.reason) }
    let start = context.time.monotonic
    let fences = try await Fences.read(of: identification.current.origin, in: objects)
    if let successor = fences.successor(of: identification.current) {
      throw fence(by: successor)
    }
    state.withLock { $0.clearUntil = start + Self.validity }
    return fences
  }

  /// Returns the error with which changes fail from now on.
  /// - Parameter successor: The ID of the new owner, or `unknownSuccessor`.
  func fence(by successor: String) -> ObjectError {
    let reason =
      "the store \(successor) has taken over the bucket, so this server changes no objects"
    guard fenced == nil else { return .failed(reason) }
    context.logger.error("\(reason)")
    let watcher = state.withLock { state in
      state.fenced = (reason, context.time.now)
      return state.watcher
    }
    watcher?()
    context.spawn { [identification] in
      // If this fails, the next start finds the fence in the bucket.
      _ = try? await identification.update { $0.fencedBy = $0.fencedBy ?? successor }
    }
    return .failed(reason)
  }
}
