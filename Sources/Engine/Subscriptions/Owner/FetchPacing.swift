// The rules for how much a subscription fetches, and for how long a pull request waits for a fetch.

/// Limits fetching beyond the cache's capacity while consumers can lease only few of the fetched records.
///
/// With ordering by key, most fetched records may be blocked. They would be evicted before their key is released, and
/// each would then be read again. Fetching slows down but never stops, so that a blocked key cannot stop the others.
struct PrefetchGate {
  private static let sampleSize = 256
  /// Fetching is productive if at least one in this many scanned records is leased immediately.
  private static let scannedPerLeasedMax = 8
  private static let pause = Duration.milliseconds(50)

  private var scanned = 0
  private var leased = 0
  private var hasPaused = false
  private(set) var isProductive = true
  /// The end of the current pause, if there is one.
  private(set) var resumesAt: Duration?

  mutating func observe(scanned: Int, leased: Int) {
    self.scanned += scanned
    self.leased += leased
    guard self.scanned >= Self.sampleSize else { return }
    isProductive = self.leased * Self.scannedPerLeasedMax >= self.scanned
    (self.scanned, self.leased) = (0, 0)
  }

  mutating func tick(_ now: Duration) {
    guard let due = resumesAt, due <= now else { return }
    resumesAt = nil
    hasPaused = true
  }

  /// Returns whether one fetch may exceed the cache's capacity now. Otherwise a pause starts.
  mutating func allows(_ now: Duration) -> Bool {
    if isProductive || hasPaused {
      hasPaused = false
      return true
    }
    if resumesAt == nil { resumesAt = now + Self.pause }
    return false
  }
}

/// The size of a fetch. It starts at what consumers request and grows during a burst of fetches, so that a
/// subscription that is polled occasionally stays small even if it has many small records.
struct FetchSize {
  static let bytesMax = 256 << 10
  private static let bytesMin = 16 << 10
  private static let recordsMin = 64
  private static let recordsMax = 1 << 14
  private static let estimatedRecordBytes = 4 << 10
  /// A pause of this length ends a burst.
  private static let burstGap = Duration.seconds(1)

  private(set) var records = recordsMin
  private(set) var bytes = bytesMin
  private(set) var burstStart: Duration?
  var recordsInBurst = 0
  private var lastFetch: Duration?

  /// Updates the size for the next fetch. Calls with the same `now` count once, so that the shards of one pass do not
  /// look like a burst.
  /// - Parameter requested: The number of records that consumers would accept now.
  mutating func update(requested: Int, _ now: Duration) {
    guard lastFetch != now else { return }
    let isBurst = lastFetch.map { now - $0 < Self.burstGap } ?? false
    lastFetch = now
    if !isBurst { (burstStart, recordsInBurst) = (now, 0) }
    records = max(isBurst ? min(4 * records, Self.recordsMax) : Self.recordsMin, requested)
    bytes =
      isBurst
      ? Self.bytesMax
      : min(max(Self.bytesMin, requested * Self.estimatedRecordBytes), Self.bytesMax)
  }
}

/// The reason why an expired pull request waits longer instead of getting an empty response.
enum PullGrace {
  case none
  /// A read is in flight, and it may return the requested records.
  case reading(burstStart: Duration?)
  /// Another node has records that have not arrived through the live tail yet.
  case awaitingTail

  /// A read normally takes milliseconds. This limit allows for an overloaded machine.
  static let readTimeout = Duration.seconds(2)

  func deadline(for expiry: Duration) -> Duration {
    switch self {
    case .none: expiry
    case .reading(let burstStart): max(expiry, burstStart ?? expiry) + Self.readTimeout
    case .awaitingTail: expiry + .seconds(1)
    }
  }
}
