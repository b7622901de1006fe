// The latest rejected requests of one stream, inbox or token on this node.
import Wire

/// What the server keeps of one rejected request.
package struct RejectedRequest: Sendable {
  private static let detailBytesMax = 500

  package let time: Timestamp
  package let status: Int
  fileprivate var detail: String
  private let address: String?
  private let requestID: String

  package init(_ problem: Problem, from origin: RequestOrigin, at time: Timestamp) {
    self.time = time
    status = problem.status
    detail = problem.detail.shortened(toBytes: Self.detailBytesMax)
    address = origin.address?.ipAddress
    requestID = origin.requestID
  }

  package var document: JSONObject {
    [
      "time": .time(time), "status": .int(status), "detail": .string(detail),
      "address": address.map { .string($0) } ?? .null, "request_id": .string(requestID),
    ]
  }
}

/// Groups rejections by their cause, so that a frequent cause cannot displace a rare one.
///
/// Invariants: there are at most `groupsMax` groups, ordered by their last rejection. Each has between 1 and
/// `requestsMax` requests.
package struct RejectionHistory: Sendable {
  package struct Cause: Equatable, Sendable {
    /// The error code, or an inbox's reason.
    package var reason: String
    package var token: String?
    package var userAgent: String?
    /// Distinguishes resources that have had the same name. Nil if no resource had the name.
    package var generation: UInt64?
    /// Whether repeated rejections with this cause are listed as a problem.
    package var raisesProblem = true

    package init(reason: String) { self.reason = reason }
  }

  package struct Group: Sendable {
    package let cause: Cause
    package let first: Timestamp
    /// The first rejection since the last pause that was longer than `RejectionRule.window`.
    package fileprivate(set) var since: Timestamp
    package fileprivate(set) var count = 0
    /// The times of the last `RejectionRule.count` rejections, oldest first.
    package fileprivate(set) var times: [Timestamp] = []
    /// The latest requests, oldest first.
    package fileprivate(set) var requests: [RejectedRequest] = []

    package var latest: RejectedRequest { requests[requests.count - 1] }
  }

  private let groupsMax: Int
  private let requestsMax: Int
  package private(set) var groups: [Group] = []

  package init(groupsMax: Int, requestsMax: Int) {
    self.groupsMax = groupsMax
    self.requestsMax = requestsMax
  }

  package mutating func add(_ request: RejectedRequest, _ cause: Cause) {
    let time = request.time
    var group =
      groups.firstIndex { $0.cause == cause }.map { groups.remove(at: $0) }
      ?? Group(cause: cause, first: time, since: time)
    if let last = group.times.last, time - last > RejectionRule.window { group.since = time }
    group.count += 1
    if group.times.count == RejectionRule.count { group.times.removeFirst() }
    group.times.append(time)
    if group.requests.count == requestsMax { group.requests.removeFirst() }
    group.requests.append(request)
    groups.append(group)
    if groups.count > groupsMax { groups.remove(at: mostRedundantGroup) }
  }

  mutating func forgetDetails(where canQuote: (RejectedRequest) -> Bool) {
    for group in groups.indices {
      for (index, request) in groups[group].requests.enumerated() where canQuote(request) {
        groups[group].requests[index].detail = "An erasure has removed the message of this error."
      }
    }
  }

  mutating func removeGroups(where isObsolete: (Group) -> Bool) {
    groups.removeAll(where: isObsolete)
  }

  /// The oldest of the groups that have the most in common with others. A token that many browsers share therefore
  /// displaces only its own groups.
  private var mostRedundantGroup: Int {
    var best = (index: 0, score: 0)
    for index in groups.indices {
      let cause = groups[index].cause
      var score = 0
      for other in groups where other.cause.token == cause.token {
        score += other.cause.reason == cause.reason ? 2 : 1
      }
      if score > best.score { best = (index, score) }
    }
    return best.index
  }
}

/// Decides when rejections are a problem. It ignores accepted requests, which may come from another sender.
package enum RejectionRule {
  /// The number of rejections that make a problem.
  package static let count = 5
  /// The time within which they must occur.
  package static let window = Duration.seconds(3600)
  private static let quietMin = Duration.seconds(300)

  /// Whether rejections at these times are a current problem. It ends after a pause of `quietMin`. For a slow sender,
  /// the pause must be as long as its last `count` rejections took.
  package static func isProblem(_ times: [Timestamp], now: Timestamp) -> Bool {
    guard times.count >= count else { return false }
    let times = times.ordered()
    let last = times[times.count - 1]
    let span = last - times[times.count - count]
    return span <= window && last.isWithin(max(quietMin, span), of: now)
  }
}

extension Timestamp {
  /// Also limits the distance into the future, so that nothing is kept for long after the clock is set back.
  package func isWithin(_ distance: Duration, of now: Timestamp) -> Bool {
    now - self < distance && self - now < distance
  }
}

extension String {
  /// Ends with an ellipsis if text was removed.
  func shortened(toBytes bytesMax: Int) -> String {
    guard utf8.count > bytesMax else { return self }
    var length = bytesMax - "…".utf8.count
    let bytes = Array(utf8.prefix(bytesMax))
    while UTF8.isContinuation(bytes[length]) { length -= 1 }
    return String(decoding: bytes[..<length], as: UTF8.self) + "…"
  }
}
