// Decides which missing sequence numbers to wait for, and holds the requests that wait.
import Wire

/// The reason that a request must wait.
enum WaitReason: Equatable {
  /// No request of this epoch is known, so one with a lower number may be in flight.
  case first
  /// The request with this number has not arrived.
  case behind(UInt64)
}

/// Tracks the sequence numbers that are missing after the last accepted one. Concurrent requests arrive in any order,
/// so a missing number is awaited unless the producer evidently does not intend to send it.
struct SequenceGaps {
  /// The maximum number of in-flight requests per producer.
  static let inFlightMax: UInt64 = 5
  /// If a number is missing for this long, the producer is assumed to skip numbers. A call between nodes lasts at most
  /// 15 seconds.
  static let maxWait = Duration.seconds(20)
  private static let rejectedMax = 16

  /// Numbers after the last accepted one that were permanently rejected, and are therefore not awaited.
  private var refused: [UInt64] = []
  private var missingSince: Timestamp?
  private var skipsOnPurpose = false

  /// Returns the first missing number between `last` and `sequence`.
  func missing(before sequence: UInt64, after last: UInt64) -> UInt64? {
    var next = last + 1
    while next < sequence, refused.contains(next) { next += 1 }
    return next < sequence ? next : nil
  }

  /// Like `missing`, but only if that number could still be in flight.
  func awaited(before sequence: UInt64, after last: UInt64) -> UInt64? {
    guard !skipsOnPurpose, let missing = missing(before: sequence, after: last),
      sequence - missing < Self.inFlightMax
    else { return nil }
    return missing
  }

  /// Call this before rejecting a request for a gap. Returns true if the gap is so old that the request should be
  /// accepted.
  mutating func isGapExpired(now: Timestamp) -> Bool {
    let since = min(missingSince ?? now, now)
    missingSince = since
    skipsOnPurpose = now.milliseconds - since.milliseconds >= Self.maxWait.milliseconds
    return skipsOnPurpose
  }

  mutating func refuse(_ sequence: UInt64) {
    guard refused.count < Self.rejectedMax, !refused.contains(sequence) else { return }
    refused.append(sequence)
  }

  func isRejected(_ sequence: UInt64) -> Bool { refused.contains(sequence) }

  mutating func accepted(_ sequence: UInt64) {
    missingSince = nil
    if !refused.isEmpty { refused.removeAll { $0 <= sequence } }
  }
}

/// Holds requests until their predecessors arrive or their wait ends.
struct OutOfOrderRequests {
  struct Request {
    var stamp: ProducerStamp
    var early: WaitReason
    /// Retries the request. `isLast` means that it must not wait again.
    var retry: (_ isLast: Bool) -> Void
  }

  /// The wait of a producer's first request, which exceeds the usual reordering of concurrent requests. Sequences start
  /// at 0 or 1, so a slightly higher number probably has predecessors and gets `lateFirstPause`.
  private static let firstPause = Duration.milliseconds(250)
  private static let lateFirstPause = Duration.seconds(2)
  private static let gapPause = Duration.seconds(1)
  private static let requestsMax = 1_000
  /// The limit per producer, which allows for its in-flight requests and some abandoned ones.
  private static let perProducerMax = 2 * Int(SequenceGaps.inFlightMax)

  private var requests: [(id: UInt64, request: Request)] = []
  private var lastID: UInt64 = 0
  var isEmpty: Bool { requests.isEmpty }

  static func pause(_ early: WaitReason, of stamp: ProducerStamp) -> Duration {
    guard early == .first else { return gapPause }
    return (2..<SequenceGaps.inFlightMax).contains(stamp.sequence) ? lateFirstPause : firstPause
  }

  func status(of stamp: ProducerStamp) -> WaitingRequest.Status {
    guard let held = requests.first(where: { $0.request.stamp == stamp }) else { return .finished }
    return held.request.early == .first ? .waitingForFirst : .waitingForMissing
  }

  /// Returns the ID for `expire`, or nil if too many requests are waiting.
  mutating func hold(_ request: Request) -> UInt64? {
    guard requests.count < Self.requestsMax,
      requests.count(where: { $0.request.stamp.id == request.stamp.id }) < Self.perProducerMax
    else { return nil }
    lastID += 1
    requests.append((lastID, request))
    return lastID
  }

  /// Removes and returns the producer's requests in sequence order.
  mutating func remove(of producer: String) -> [Request] {
    let found = requests.filter { $0.request.stamp.id == producer }.map(\.request)
    if !found.isEmpty { requests.removeAll { $0.request.stamp.id == producer } }
    return found.sorted {
      ($0.stamp.epoch, $0.stamp.sequence) < ($1.stamp.epoch, $1.stamp.sequence)
    }
  }

  /// Ends the wait of one request. Returns all requests of its producer in order, each with whether this is its last
  /// attempt.
  mutating func expire(_ id: UInt64) -> [(request: Request, isLast: Bool)] {
    guard let expired = requests.first(where: { $0.id == id })?.request else { return [] }
    // Among first requests, the lowest number proceeds, regardless of the order of arrival.
    return remove(of: expired.stamp.id).enumerated().map { index, request in
      (request, request.stamp == expired.stamp || (index == 0 && request.early == .first))
    }
  }

  mutating func removeAll() -> [Request] {
    defer { requests = [] }
    return requests.map(\.request)
  }
}
