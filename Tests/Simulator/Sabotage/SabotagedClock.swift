// Clocks that make the Engine behave as if it mishandled large steps.
import Engine
import Wire

final class SabotagedClock: TimeSource {
  private final class State { var latest = Timestamp(milliseconds: 0) }

  private let base: SimTime
  private let bug: PlantedBug
  private let state = Held(State())

  init(_ base: SimTime, _ bug: PlantedBug) {
    self.base = base
    self.bug = bug
  }

  var now: Timestamp {
    guard bug == .futureTimeSticks else { return base.now }
    if !state.value.latest.isFarAhead(of: base.now) { state.value.latest = base.now }
    return state.value.latest
  }

  var monotonic: Duration {
    let skew = base.now - Timestamp(milliseconds: SimTime.start) - base.monotonic
    return bug == .clockStepUnnoticed && skew > .seconds(3600)
      ? base.monotonic + skew : base.monotonic
  }
}
