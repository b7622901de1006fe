// Rejects every change to the bucket once another store has taken it over.
import Engine
import Logging
import Synchronization
import Wire

/// The fences are read when a change is about to be sent, so an idle store need not poll them.
final class FenceGuard: Sendable {
  /// How long one listing of the fences admits further changes.
  static let validity = Duration.seconds(1)

  private struct State {
    /// Monotonic.
    var clearUntil: Duration?
    /// Never reset.
    var fenced: (reason: String, since: Timestamp)?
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

  var notice: BucketNotice? {
    fenced.map {
      BucketNotice(
        .fenced, "This store is fenced: \($0.reason). Its records in the bucket can disappear.",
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
      throw fence(by: "the store \(successor)")
    }
    state.withLock { $0.clearUntil = start + Self.validity }
    return fences
  }

  /// Returns the error with which changes fail from now on.
  func fence(by successor: String) -> ObjectError {
    let reason = "\(successor) has taken over the bucket, so this server changes no objects"
    if fenced == nil { context.logger.error("\(reason)") }
    state.withLock { $0.fenced = $0.fenced ?? (reason, context.time.now) }
    return .failed(reason)
  }
}
