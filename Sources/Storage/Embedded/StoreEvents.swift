// The failures and recoveries that the embedded store reports to the operator, and their rate limits.
import Wire

/// What a store tells those who run it.
public enum StoreNews: Sendable, Equatable {
  case checkpoints(CheckpointNews)
  /// Records could not be written or synced, and their senders were told. At most once a minute.
  case commitFailed(lane: Int, LogError)
  /// The disk is full: the lane refuses appends until there is room.
  case full(lane: Int)
  case room(lane: Int)
}

/// What it tells about the checkpoints of one of its lanes.
public struct CheckpointNews: Sendable, Equatable {
  /// The number in `lanes/N`.
  public var lane: Int
  /// Why the last one failed; nil: they succeed again.
  public var failure: LogError?
  /// How many failed one after another, and for how long.
  public var failures: Int
  public var lasting: Duration
}

struct CheckpointTrouble {
  /// Between two lines about trouble that goes on. The lane tries again every second; so whoever looks at the last
  /// quarter of an hour of a log finds a line, and a week's log has a thousand of them, not 600,000.
  static let repeatedAfter = Duration.seconds(600)
  /// Between a line and the next about trouble that began anew: checkpoints that fail and succeed by turns are two
  /// lines a minute at most.
  static let toldAnewAfter = Duration.seconds(60)
  /// What has lasted this long does not pass by itself: it was tried about ten times, or twice if each attempt waited
  /// the five seconds that SQLite has for somebody else's lock.
  static let goesOnAfter = Duration.seconds(10)

  let lane: Int
  /// One after another; 0 while checkpoints succeed.
  private var failures = 0
  private var began = Duration.zero
  /// The last line, whichever trouble it was about.
  private var toldAt: Duration?
  private var isTold = false

  init(lane: Int) { self.lane = lane }

  var isThere: Bool { failures > 0 }

  /// Whether it has lasted so long that it is no passing one.
  func goesOn(at now: Duration) -> Bool { isThere && now - began >= Self.goesOnAfter }

  /// A checkpoint failed. Returns what is to be said about it now, if anything.
  mutating func failed(_ error: LogError, at now: Duration) -> CheckpointNews? {
    if !isThere {
      began = now
      isTold = false
    }
    failures += 1
    let pause = isTold ? Self.repeatedAfter : Self.toldAnewAfter
    if let toldAt, now - toldAt < pause { return nil }
    toldAt = now
    isTold = true
    return CheckpointNews(lane: lane, failure: error, failures: failures, lasting: now - began)
  }

  /// A checkpoint succeeded. Whoever heard of the trouble hears that it is over.
  mutating func succeeded(at now: Duration) -> CheckpointNews? {
    defer { failures = 0 }
    guard isThere, isTold else { return nil }
    return CheckpointNews(lane: lane, failure: nil, failures: failures, lasting: now - began)
  }
}
