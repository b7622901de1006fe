// Detects steps of the wall clock and computes how far they hold back age-based retention. Performs no I/O.
import Wire

/// Invariants: `steps` is in order of time and has at most `stepsMax` elements. Each step exceeds `Timestamp.skewMax`.
/// - SeeAlso: docs/design/storage.md#clock-steps
struct ClockSteps {
  private struct Step {
    /// Positive if the clock moved forward.
    var size: Duration
    /// The monotonic time at which the step was detected.
    var detectedAt: Duration
    /// Whether the step is a forward gap across a restart, which may have been downtime.
    var mayBeDowntime = false
  }

  /// The longest gap across a restart that counts as downtime. A longer gap is treated as a forward clock step,
  /// because the two are indistinguishable.
  static let downtimeMax = Duration.seconds(86_400)
  private static let reportedFor = Duration.seconds(86_400)
  private static let stepsMax = 32

  private var steps: [Step] = []
  /// The most recent reading of both clocks.
  private(set) var last: Instants

  init(now: Instants) { last = now }

  /// Compares the progress of both clocks since the previous reading.
  /// - Returns: the size of the step, if there was one.
  mutating func observe(_ now: Instants) -> Duration? {
    let size = (now.wall - last.wall) - (now.monotonic - last.monotonic)
    last = now
    guard size > Timestamp.skewMax || size < .zero - Timestamp.skewMax else { return nil }
    add(size)
    return size
  }

  private mutating func add(_ size: Duration, mayBeDowntime: Bool = false) {
    steps.append(Step(size: size, detectedAt: last.monotonic, mayBeDowntime: mayBeDowntime))
    guard steps.count > Self.stepsMax else { return }
    // Merge the oldest step into the next one, ignoring it if it was backward. This can delay retention further, but
    // never deletes a record earlier.
    steps[1].size += max(steps[0].size, .zero)
    steps.removeFirst()
  }

  /// Returns the most by which clock steps can have inflated the apparent age of a record younger than `age`. Steps
  /// more than `age` ago are ignored, because such a record was written after them.
  func holdback(forAge age: Duration) -> Duration {
    var (sum, largest) = (Duration.zero, Duration.zero)
    for step in steps.reversed() where last.monotonic - step.detectedAt <= age {
      sum += step.size
      largest = max(largest, sum)
    }
    return largest
  }

  /// The sum of the steps of the last day, or zero if they cancel out.
  var uncorrected: Duration {
    let sizes = recentSteps.map(\.size.milliseconds)
    let sum = sizes.reduce(0, +)
    // A step that was measured across a restart includes the downtime, so its correction is not exactly as large.
    let error = max(Timestamp.skewMax.milliseconds, (sizes.map { abs($0) }.max() ?? 0) / 100)
    return abs(sum) > error ? .milliseconds(sum) : .zero
  }

  /// Whether downtime could explain all of `uncorrected`.
  var mayBeDowntime: Bool { recentSteps.allSatisfy(\.mayBeDowntime) }

  private var recentSteps: [Step] {
    steps.filter { last.monotonic - $0.detectedAt < Self.reportedFor }
  }

  // MARK: Storage

  var encoded: [UInt8] {
    let document: JSONValue = [
      "written_at": .integer(last.wall.milliseconds),
      "steps": .array(
        steps.map { step in
          [
            "size_ms": .integer(step.size.milliseconds),
            "age_ms": .integer((last.monotonic - step.detectedAt).milliseconds),
            "may_be_downtime": .bool(step.mayBeDowntime),
          ]
        }),
    ]
    return Array(document.text().utf8)
  }

  /// The wall time at which `stored` was encoded.
  static func time(of stored: StoredFields) -> Timestamp? {
    stored["written_at"]?.asInteger.map { Timestamp(milliseconds: $0) }
  }

  /// Continues from the state that an earlier process stored.
  /// - Returns: the size of the step between the stored time and now, if there was one.
  mutating func resume(from stored: StoredFields) -> Duration? {
    guard let time = Self.time(of: stored) else { return nil }
    let gap = last.wall - time
    let entries = (stored["steps"]?.asArray ?? []).suffix(Self.stepsMax)
    // After a backward step, even a short gap may be its correction rather than downtime.
    let wasBehind = entries.compactMap { $0["size_ms"]?.asInteger }.reduce(0, &+) < 0
    let gapMax = wasBehind ? Timestamp.skewMax : Self.downtimeMax
    let isStep = gap > gapMax || time.isFarAhead(of: last.wall)
    let storedAt = last.monotonic - (isStep ? .zero : max(gap, .zero))
    steps = entries.compactMap { step in
      guard let size = step["size_ms"]?.asInteger, let age = step["age_ms"]?.asInteger else {
        return nil
      }
      return Step(
        size: .milliseconds(size), detectedAt: storedAt - .milliseconds(age),
        mayBeDowntime: step["may_be_downtime"] == true)
    }
    guard isStep else { return nil }
    add(gap, mayBeDowntime: gap > .zero)
    return gap
  }
}

/// One moment on both clocks. Deadlines use the monotonic clock, and times that must survive a restart use the wall
/// clock.
package struct Instants: Sendable, Equatable {
  package var monotonic: Duration
  package var wall: Timestamp

  package init(monotonic: Duration, wall: Timestamp) {
    self.monotonic = monotonic
    self.wall = wall
  }
}
