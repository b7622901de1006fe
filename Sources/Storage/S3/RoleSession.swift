// Keeps the temporary credentials of a role, and renews them before they expire.
import HTTPTransport
import NIOCore
import StorageCore
import Synchronization
import Wire

/// Sends nothing until a key is first needed, and then renews the key whenever half of its remaining lifetime has
/// passed. After a failed renewal the previous key stays in use, because only the bucket knows whether it still works.
///
/// Invariants: at most one renewal runs. Callers wait only while a renewal runs or is scheduled, and their number is
/// bounded by the connections of the request queues.
final class RoleSession: Sendable {
  typealias Reply = @Sendable (Result<AccessKey, S3Failure>) -> Void

  private struct State {
    var key: AccessKey?
    /// Whether the bucket has rejected `key` since the last renewal.
    var isRejected = false
    var waiting: [Reply] = []
    var isRenewing = false
    var isStopped = false
    var timer: ScheduledJob?
    /// When the last renewal ended, on the monotonic clock.
    var renewedAt: Duration?
    /// The consecutive renewals that failed or returned an expired key.
    var failures = 0
    var lastFailure: String?
    var warn: (@Sendable (String) -> Void)?
  }

  private let source: RoleSource
  private let http: OutboundClient
  private let thread = ThreadExecutor(name: "s3-role")
  private let clock = SystemTime()
  private let state = Mutex(State())

  /// Limits the rate of renewals while requests to the bucket keep failing.
  private static let pauseMin = Duration.milliseconds(500)
  private static let pauseMax = Duration.seconds(3600)
  private static let backoff = Backoff(from: .seconds(1), upTo: .seconds(30))

  init(_ source: RoleSource, trust: TrustStore, userAgent: String) {
    self.source = source
    var settings = OutboundSettings(userAgent: userAgent)
    // Only the operator chooses the endpoint, which is usually link-local.
    settings.policy = EgressPolicy(allowing: ["0.0.0.0/0", "::/0"].compactMap { AddressRange($0) })
    settings.requestsMax = 1
    settings.isForObjects = true
    http = OutboundClient(settings, trust: trust)
  }

  /// Where an operator must look if the credentials are rejected.
  var origin: String {
    let failure = state.withLock { $0.lastFailure }
    return "the role's credentials" + (failure.map { ": \($0)" } ?? " from \(source.name)")
  }

  /// Calls `reply` at once if there is a usable key, and otherwise after the next renewal, on any thread.
  func withKey(_ reply: @escaping Reply) {
    let key = state.withLock { state -> AccessKey? in
      if let key = state.key, !state.isRejected { return key }
      state.waiting.append(reply)
      if state.waiting.count == 1, !state.isRenewing {
        let pause = state.renewedAt.map { $0 + Self.pauseMin - clock.monotonic } ?? .zero
        schedule(after: max(pause, .zero), &state)
      }
      return nil
    }
    if let key { reply(.success(key)) }
  }

  /// Makes the next request wait for a renewal, unless `key` has already been replaced.
  func reject(_ key: AccessKey) {
    state.withLock { if $0.key === key { $0.isRejected = true } }
  }

  /// `warn` receives the first of consecutive failures to renew a key.
  func reportFailures(to warn: @escaping @Sendable (String) -> Void) {
    state.withLock { $0.warn = warn }
  }

  func stop() {
    state.withLock { $0.isStopped = true }
    http.stop()
  }

  private func schedule(after delay: Duration, _ state: inout State) {
    state.timer?.cancel()
    state.timer = thread.schedule(after: delay) {
      let wasRenewing = self.state.withLock { state in
        defer { state.isRenewing = true }
        return state.isRenewing
      }
      if !wasRenewing { self.advance(after: []) }
    }
  }

  private func advance(after bodies: [ByteBuffer]) {
    let step: RoleSource.Step
    do throws(CredentialsError) {
      step = try source.step(after: bodies)
    } catch {
      return fail(S3Failure(.permanent, error.reason))
    }
    switch step {
    case .finished(let key, let expiration): succeed(key, expiration: expiration)
    case .send(let request):
      http.send(request, on: thread) { [self] result in
        switch result {
        case .failure(let failure): fail(source.failure(of: failure))
        case .success(let response):
          if let failure = source.failure(of: response) { return fail(failure) }
          advance(after: bodies + [response.body])
        }
      }
    }
  }

  private func succeed(_ key: AccessKey, expiration: Timestamp) {
    let remaining = Duration.milliseconds(expiration.milliseconds - clock.now.milliseconds)
    let waiting = state.withLock { state in
      state.key = key
      state.lastFailure = nil
      // A key can look expired and still work, if this machine's clock is ahead or AWS has extended the key.
      state.failures = remaining > .zero ? 0 : state.failures + 1
      return finish(&state, pause: min(max(remaining / 2, Self.pauseMin), Self.pauseMax))
    }
    for reply in waiting { reply(.success(key)) }
  }

  private func fail(_ cause: S3Failure) {
    let failure = S3Failure(
      cause.kind, "cannot get credentials from \(source.name): \(cause.reason)")
    let (key, warn) = state.withLock { state in
      (state.key, state.lastFailure == nil && !state.isStopped ? state.warn : nil)
    }
    let waiting = state.withLock { state in
      state.lastFailure = failure.reason
      state.failures += 1
      return finish(&state, pause: Self.pauseMin)
    }
    if key != nil { warn?("the bucket's credentials were not renewed: \(failure.reason)") }
    for reply in waiting { reply(key.map { .success($0) } ?? .failure(failure)) }
  }

  /// Schedules the next renewal, after `pause` unless this one has failed. Returns the callers that were waiting.
  private func finish(_ state: inout State, pause: Duration) -> [Reply] {
    precondition(state.isRenewing, "a renewal ended without having started")
    state.isRenewing = false
    state.isRejected = false
    state.renewedAt = clock.monotonic
    let delay = state.failures == 0 ? pause : Self.backoff.delay(afterFailures: state.failures)
    if !state.isStopped { schedule(after: delay, &state) }
    defer { state.waiting = [] }
    return state.waiting
  }
}
