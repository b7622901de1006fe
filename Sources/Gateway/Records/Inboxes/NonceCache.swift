// Detects the reuse of a signature that does not cover the body.
import DequeModule
import NIOCore
import Synchronization
import Wire

/// Remembers the body of an inbox's latest verified nonces on this node. Thread-safe.
final class NonceCache: Sendable {
  private struct State {
    var bodies: [UInt64: BodyDigest] = [:]
    /// The keys of `bodies`, oldest first.
    var order = Deque<UInt64>()
  }

  private static let countMax = 16_384
  private let state = Mutex(State())

  /// - Throws: If the nonce was used for another body.
  func bind(_ nonce: String, to body: ByteBuffer) throws(InboxRejection) {
    let (key, digest) = (KeyHash.xxh64(nonce), Digest.bodyDigest(of: body))
    let isReused = state.withLock { state in
      if let known = state.bodies[key] { return known != digest }
      state.bodies[key] = digest
      state.order.append(key)
      if state.order.count > Self.countMax { state.bodies[state.order.removeFirst()] = nil }
      return false
    }
    guard isReused else { return }
    throw InboxRejection(
      .invalidSignature, "The signature was already used for another body. Sign each request.")
  }
}
