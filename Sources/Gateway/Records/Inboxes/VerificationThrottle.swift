// Runs an inbox's expensive signature checks off the event loop, and limits the CPU time that forgeries can use.
import DequeModule
import GatewayCore
import NIOCore
import Synchronization
import Wire

/// Only failed checks are charged. An address that has used up its budget and has not been verified is a suspect.
/// Its requests are still checked, one at a time, because behind a proxy the real sender has the same address.
///
/// Thread-safe. Invariants: the first check in `queue` is running, and `queuedBytes` is the sum of their costs.
final class VerificationThrottle: Sendable {
  private struct State {
    /// The bytes that each address has had hashed without success.
    var failures: [SocketAddress?: TokenBucket] = [:]
    var verifiedAddresses: Set<SocketAddress?> = []
    var verificationOrder = Deque<SocketAddress?>()
    var queue = Deque<(bytes: Int, start: Confined<() -> Void>)>()
    var queuedBytes = 0
  }

  private static let addressesMax = 256
  private static let verifiedAddressesMax = 8192
  private static let queuedBytesMax = 128 << 20
  /// The cost of a check of a smaller body, which uses a public key or decompresses.
  private static let costBytesMin = 8 << 10
  private static let failureRate = TokenBucket.Rate(perSecond: 4 << 20)
  private let state = Mutex(State())

  /// Calls `then` on the request's event loop with the result of `check`.
  /// - Throws: `rate_limited` if the address is a suspect and too many checks are waiting.
  func run(
    for request: Request, bytes: Int, from address: SocketAddress?,
    _ check: @escaping @Sendable () throws(InboxRejection) -> InboxKey,
    then: @escaping (Result<InboxKey, InboxRejection>) -> Void
  ) throws(InboxRejection) {
    let (bytes, clock) = (max(bytes, Self.costBytesMin), request.loop.gateway.clock)
    let wait = state.withLock {
      $0.failures[address]?.wait(of: Self.failureRate, at: clock.monotonic)
    }
    let start = { [self] in
      request.offload {
        Result(catching: check)
      } then: { [self] _, outcome in
        let result = outcome.mapError { InboxRejection($0) }.flatMap { $0 }
        if let wait {
          startNext()
          return then(result.mapError { _ in Self.rejection(retryAfter: wait) })
        }
        if case .failure = result { charge(bytes, to: address, at: clock.monotonic) }
        then(result)
      }
    }
    guard let wait else { return start() }
    let confined = Confined(start, to: request.executor)
    let position = state.withLock { state -> Int? in
      guard state.queuedBytes < Self.queuedBytesMax else { return nil }
      state.queuedBytes += bytes
      state.queue.append((bytes, confined))
      return state.queue.count
    }
    guard let position else { throw Self.rejection(retryAfter: wait) }
    if position == 1 { start() }
  }

  func noteVerified(_ address: SocketAddress?) {
    state.withLock { state in
      guard state.verifiedAddresses.insert(address).inserted else { return }
      state.failures[address] = nil
      state.verificationOrder.append(address)
      guard state.verificationOrder.count > Self.verifiedAddressesMax else { return }
      state.verifiedAddresses.remove(state.verificationOrder.removeFirst())
    }
  }

  private func startNext() {
    let next = state.withLock { state in
      state.queuedBytes -= state.queue.removeFirst().bytes
      return state.queue.first?.start
    }
    if let next { next.executor.execute { next.value() } }
  }

  private func charge(_ bytes: Int, to address: SocketAddress?, at now: Duration) {
    state.withLock { state in
      if state.verifiedAddresses.contains(address) { return }
      if state.failures.count >= Self.addressesMax, state.failures[address] == nil {
        state.failures = [:]
      }
      state.failures[address, default: TokenBucket()].take(bytes, of: Self.failureRate, at: now)
    }
  }

  private static func rejection(retryAfter wait: Duration) -> InboxRejection {
    var problem = Problem(
      .rateLimited,
      "This address has sent too many requests that could not be verified. Retry later.")
    problem.retryAfter = wait
    return InboxRejection(problem)
  }
}
