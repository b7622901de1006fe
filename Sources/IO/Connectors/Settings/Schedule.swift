// Computes when a connector runs again after a successful run.
import Wire

/// One of `continuous`, `once`, `every 1h`, or a five-field cron expression in UTC.
package struct Schedule: Sendable, Equatable, CustomStringConvertible {
  private enum Rule: Sendable, Equatable {
    case continuous
    case once
    case every(Duration)
    case cron(CronExpression)
  }

  private let rule: Rule
  /// The original text.
  package let description: String

  /// The delay between the runs of a continuous source, which exits immediately if it has nothing new.
  package static let continuousPause = Duration.seconds(10)
  /// The delay for a continuous source that emits all of its records on every run.
  package static let repeatingPause = Duration.seconds(3600)
  package static let interval = Duration.seconds(1)...Duration.seconds(366 * 86_400)

  package static let continuous = Schedule(rule: .continuous, description: "continuous")

  /// The longest time between two runs, or nil if they follow no timetable. A cron schedule is sampled for 400 runs.
  package var longestPause: Duration? {
    switch rule {
    case .continuous, .once: return nil
    case .every(let interval): return interval
    case .cron(let expression):
      let times = sequence(first: Timestamp(milliseconds: 0)) {
        expression.next(from: $0 + .seconds(60))
      }
      let runs = Array(times.dropFirst().prefix(400))
      return zip(runs, runs.dropFirst()).map { $1 - $0 }.max()
    }
  }

  private init(rule: Rule, description: String) {
    self.rule = rule
    self.description = description
  }

  /// Returns nil for invalid text, and for a date that never occurs, such as 30 February.
  package init?(_ text: String) {
    let every = "every "
    if text == "continuous" {
      rule = .continuous
    } else if text == "once" {
      rule = .once
    } else if text.hasPrefix(every) {
      guard let interval = DurationText.parse(String(text.dropFirst(every.count))),
        Self.interval.contains(interval)
      else { return nil }
      rule = .every(interval)
    } else {
      guard let expression = CronExpression(text) else { return nil }
      rule = .cron(expression)
    }
    description = text
  }

  /// Returns the time of the first run of a connector that is created at `now`. Only a cron schedule delays it.
  package func first(now: Timestamp) -> Timestamp {
    guard case .cron(let expression) = rule else { return now }
    return expression.next(from: now) ?? now
  }

  /// Returns the time of the next run after a successful one, or nil if there is none.
  ///
  /// Intervals are measured from the start of the run. Scheduled times that passed during the run are skipped.
  /// - Parameter isRepeating: Whether the next run will emit all records of some stream again.
  package func next(
    began: Timestamp, ended: Timestamp, isRepeating: Bool = false
  ) -> Timestamp? {
    // The clock may have been set back during the run.
    let ended = max(began, ended)
    switch rule {
    case .continuous: return ended + (isRepeating ? Self.repeatingPause : Self.continuousPause)
    case .once: return nil
    case .every(let interval):
      let step = interval.milliseconds
      let passed = (ended - began).milliseconds
      let steps = max(1, (passed + step - 1) / step)
      return Timestamp(milliseconds: began.milliseconds + steps * step)
    case .cron(let expression):
      return expression.next(from: max(ended, began + .milliseconds(1)))
    }
  }
}
