// The failures and recoveries that the embedded store reports to the operator, and their rate limits.
import StorageCore
import Wire

/// An event that the store reports to the operator.
package enum StoreEvent: Sendable, Equatable {
  case checkpoints(CheckpointNews)
  /// A write or sync failed, and the affected appends were notified. Reported at most once a minute.
  case commitFailed(lane: Int, LogError)
  /// The disk is full. The lane rejects appends until it reports `room`.
  case full(lane: Int)
  case room(lane: Int)
}

/// Reports that a lane's checkpoints are failing or have recovered.
package struct CheckpointNews: Sendable, Equatable {
  /// The number in `lanes/N`.
  package var lane: Int
  /// Why the last checkpoint failed, or nil if checkpoints succeed again.
  package var failure: LogError?
  /// The number of consecutive failures. `lasting` is the time since the first one.
  package var failures: Int
  package var lasting: Duration
}

struct CheckpointFailureTracker {
  /// The interval between reports of one ongoing failure. Retries run every second, which would flood the log.
  static let repeatInterval = Duration.seconds(600)
  /// The minimum interval before a new failure is reported, so that flapping logs at most two lines a minute.
  static let newFailureInterval = Duration.seconds(60)
  /// This covers about ten retries, or two if each one waits for SQLite's five-second lock timeout.
  static let persistentAfter = Duration.seconds(10)

  let lane: Int
  /// Consecutive failures; 0 while checkpoints succeed.
  private var failures = 0
  private var began = Duration.zero
  /// The time of the last report, which may have been about an earlier series of failures.
  private var reportedAt: Duration?
  private var isReported = false

  init(lane: Int) { self.lane = lane }

  var isFailing: Bool { failures > 0 }

  func isPersistent(at now: Duration) -> Bool { isFailing && now - began >= Self.persistentAfter }

  /// Records a failure, and returns an event if it is time to report one.
  mutating func failed(_ error: LogError, at now: Duration) -> CheckpointNews? {
    if !isFailing {
      began = now
      isReported = false
    }
    failures += 1
    let pause = isReported ? Self.repeatInterval : Self.newFailureInterval
    if let reportedAt, now - reportedAt < pause { return nil }
    reportedAt = now
    isReported = true
    return CheckpointNews(lane: lane, failure: error, failures: failures, lasting: now - began)
  }

  /// Records a success, and returns a recovery event if the failures were reported.
  mutating func succeeded(at now: Duration) -> CheckpointNews? {
    defer { failures = 0 }
    guard isFailing, isReported else { return nil }
    return CheckpointNews(lane: lane, failure: nil, failures: failures, lasting: now - began)
  }
}
