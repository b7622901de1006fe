// Tests `JetStreamStore` with lost requests and with owners that do not know that they are fenced.
import Engine
import Samples
import Simulator
import Testing
import Wire

@Suite struct ReplicatedLogTests {
  @Test(arguments: seeds())
  func `takeovers neither lose nor duplicate acknowledged records`(group: UInt64) {
    var acknowledged = 0
    for seed in (group * 5)..<(group * 5 + 5) {
      let simulation = TakeoverSimulation(seed: seed)
      simulation.run(steps: 400)
      #expect(simulation.violation == nil, "seed \(seed)")
      acknowledged += simulation.acknowledgedCount
    }
    #expect(acknowledged > 100)
  }

  @Test(arguments: isLong ? LogBug.allCases : [.noExpectation])
  func `a planted bug is found`(bug: LogBug) {
    let found = (0..<100 as Range<UInt64>).contains { seed in
      let simulation = TakeoverSimulation(seed: seed, bug: bug)
      simulation.run(steps: 400)
      return simulation.violation != nil
    }
    #expect(found)
  }
}
