// Tests when a sink sends a state and when it closes its program's input.
import Testing

@testable import ConnectorRuntime
@testable import IO

struct SinkPaceTests {
  private func pace(
    _ ending: SinkPace.Ending = .never, runsInBatches: Bool = false, hasEchoed: Bool = false
  ) -> SinkPace {
    SinkPace(ending, runsInBatches: runsInBatches, hasEchoed: hasEchoed, now: .zero)
  }

  @Test func `a state is sent one second after a record, or after ten thousand records`() {
    var pace = pace()
    #expect(pace.decide(isCaughtUp: true, now: .seconds(5)) == .proceed)
    pace.wrote(1, now: .seconds(5))
    #expect(pace.decide(isCaughtUp: true, now: .seconds(5.9)) == .proceed)
    #expect(pace.decide(isCaughtUp: true, now: .seconds(6)) == .state)
    pace.sentState(now: .seconds(6))
    #expect(pace.decide(isCaughtUp: true, now: .seconds(9)) == .proceed)
    pace.wrote(10_000, now: .seconds(9))
    #expect(pace.decide(isCaughtUp: false, now: .seconds(9)) == .state)
  }

  @Test func `a program that never echoes states is switched to batches`() {
    var pace = pace()
    pace.wrote(5, now: .zero)
    pace.sentState(now: .seconds(1))
    #expect(pace.decide(isCaughtUp: true, now: .seconds(20)) == .proceed)
    #expect(pace.decide(isCaughtUp: true, now: .seconds(21)) == .finish)
    #expect(pace.runsInBatches)
    #expect(
      pace.decide(isCaughtUp: true, now: .seconds(99)) == .proceed, "finish is decided only once")

    var next = self.pace(runsInBatches: true)
    next.wrote(1, now: .zero)
    #expect(next.decide(isCaughtUp: true, now: .seconds(1)) == .finish)
  }

  @Test func `a program that echoes states runs indefinitely`() {
    var pace = pace()
    for second in 0..<1000 {
      pace.wrote(1, now: .seconds(second))
      #expect(pace.decide(isCaughtUp: true, now: .seconds(second + 1)) == .state)
      pace.sentState(now: .seconds(second + 1))
      pace.echoed(isLast: true, now: .seconds(second + 1))
    }
    #expect(pace.hasEchoed && !pace.runsInBatches)
  }

  @Test func `a scheduled run ends when it has caught up`() {
    var pace = pace(.whenCaughtUp)
    pace.wrote(1, now: .zero)
    #expect(pace.decide(isCaughtUp: false, now: .zero) == .proceed)
    #expect(pace.decide(isCaughtUp: true, now: .zero) == .finish)
  }
}
