// A clock that makes the Engine behave as if it mishandled large steps.
import Engine
import Wire

struct BuggyClock: TimeSource {
  /// Only `OperationalScenarios` moves the clock this far.
  private static let largeStep = Duration.seconds(3600)

  let base: SimTime
  let bug: PlantedBug

  var now: Timestamp {
    let correction = base.skew.highest - base.skew.current
    return bug == .futureTimeSticks && correction > Self.largeStep
      ? base.now + correction : base.now
  }

  var monotonic: Duration {
    let skew = base.skew.current
    return base.monotonic + (bug == .clockStepUnnoticed && skew > Self.largeStep ? skew : .zero)
  }
}
