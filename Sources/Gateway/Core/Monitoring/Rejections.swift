// Records the appends that this node rejects, and the requests that exceed a token's limits.
import Synchronization
import Wire

/// Only error responses come here, so a successful request costs nothing. Each kind of sender has its own log, so that
/// it cannot evict the entries of a more trusted kind.
package final class Rejections: Sendable {
  /// Appends to existing streams by clients that may append. The limit equals that of the problem list.
  fileprivate let authorized = RejectionLog(namesMax: 1000)
  /// Appends to streams that do not exist, and appends by tokens without the scope.
  fileprivate let stray = RejectionLog(namesMax: 250)
  /// Appends with expired or revoked tokens.
  fileprivate let outdated = RejectionLog(namesMax: 250)
  /// Requests of any kind that exceeded a limit of their token, by the token's name.
  package let tokens = RejectionLog(namesMax: 250)
  fileprivate let appendsByCode = Mutex<[String: Int]>([:])
  fileprivate let overTokenLimits = Atomic<Int>(0)

  /// The logs that are keyed by the name of a stream.
  package var streams: [RejectionLog] { [authorized, stray, outdated] }
  package var appendCounts: [String: Int] { appendsByCode.withLock { $0 } }
  package var tokenLimitCount: Int { overTokenLimits.load(ordering: .relaxed) }
}

extension Token {
  /// Differs after every change of the token, such as a higher limit.
  package var generation: UInt64 { incarnation &+ revision.rawValue }
}

extension Gateway {
  private static let userAgentBytesMax = 200

  /// Records an error response if it rejects an append, or if a token has reached a limit.
  /// - Parameter access: `.none` if the request was rejected before it was authenticated.
  func noteRejection(
    _ problem: Problem, of head: RequestHead, _ headInfo: HeadInfo, _ access: Access,
    from origin: @autoclosure () -> RequestOrigin
  ) {
    if let name = problem.limited("token"), let token = engine.token(named: name) {
      var cause = RejectionHistory.Cause(reason: problem.codeName)
      cause.generation = token.generation
      rejections.tokens.add(
        RejectedRequest(problem, from: origin(), at: clock.now), cause, to: name)
      rejections.overTokenLimits.wrappingAdd(1, ordering: .relaxed)
    }
    guard !problem.errorCode.isExpectedByAppenders, let name = appendTarget(of: head, headInfo),
      let sender = sender(of: head, access, rejectedWith: problem)
    else { return }
    let mayAppend = sender.scopes.allow(.appendToStreams, on: name)
    guard sender.isAuthenticated || mayAppend else { return }
    var cause = RejectionHistory.Cause(reason: problem.codeName)
    cause.token = sender.token
    cause.userAgent = head.sharedHeaders["user-agent"]?.shortened(toBytes: Self.userAgentBytesMax)
    cause.generation = generation(ofStream: name)
    // Failures of the server and full streams have their own problems, which end as soon as their cause does.
    cause.raisesProblem = problem.status < 500 && !isStreamFull(problem, head)
    let log =
      !sender.isAuthenticated
      ? rejections.outdated
      : mayAppend && cause.generation != nil ? rejections.authorized : rejections.stray
    log.add(RejectedRequest(problem, from: origin(), at: clock.now), cause, to: name)
    rejections.appendsByCode.withLock { $0[problem.codeName, default: 0] += 1 }
  }

  /// Whether a stream's storage quota rejected an append that would fit if the stream were empty.
  private func isStreamFull(_ problem: Problem, _ head: RequestHead) -> Bool {
    guard problem.errorCode == .quotaFull, let name = problem.limited("stream") else {
      return false
    }
    let bytes = head.headers["content-length"].flatMap { Int($0) } ?? 0
    return bytes <= engine.stream(named: name)?.quota?.limits[.storedBytes] ?? .max
  }

  /// The incarnation of the stream with this name, or nil if there is none.
  package func generation(ofStream name: String) -> UInt64? {
    engine.stream(named: name).flatMap { engine.hasExpired($0) ? nil : $0.incarnation }
  }

  /// The name of the stream that a request appends to. A POST to an unknown path of a stream counts as an append,
  /// because it usually comes from a sender with a wrong URL.
  private func appendTarget(of head: RequestHead, _ headInfo: HeadInfo) -> String? {
    let isAppend =
      if let route = headInfo.route {
        route.resource == .stream && route.needs == .appendToStreams
          && route.operation != "closeStream"
      } else {
        head.method == "POST" && head.path.hasPrefix("/v1/streams/")
      }
    guard isAppend else { return nil }
    guard headInfo.name == nil, !headInfo.isDurableStreams, let range = headInfo.match.first else {
      return headInfo.name
    }
    let raw = head.path.utf8.dropFirst(range.lowerBound).prefix(range.count)
    return PercentCoding.decoded(String(decoding: raw, as: UTF8.self), plusIsSpace: false)
      .flatMap { ResourceName.isValid($0) ? $0 : nil }
  }
}

extension Problem {
  /// The name of the "token" or "stream" whose limit was reached, or nil for any other error.
  fileprivate func limited(_ kind: String) -> String? {
    guard errorCode == .rateLimited || errorCode == .quotaFull else { return nil }
    for case (kind, .text(let name)) in facts { return name }
    return nil
  }
}

extension ErrorCode {
  /// Whether correct clients get this error when they use conditional appends, fencing, pipelining or retries.
  fileprivate var isExpectedByAppenders: Bool {
    switch self {
    case .tailMoved, .staleStreamSeq, .staleProducer, .sequenceGap, .idempotencyInProgress: true
    default: false
    }
  }
}
