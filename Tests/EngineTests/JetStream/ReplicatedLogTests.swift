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
      let play = TakeoverSimulation(seed: seed)
      play.run(steps: 400)
      #expect(play.violation == nil, "seed \(seed)")
      acknowledged += play.acknowledgedCount
    }
    #expect(acknowledged > 100)
  }

  @Test(arguments: isLong ? LogSabotage.allCases : [.noExpectation])
  func `a planted bug is found`(sabotage: LogSabotage) {
    let found = (0..<100 as Range<UInt64>).contains { seed in
      let play = TakeoverSimulation(seed: seed, sabotage: sabotage)
      play.run(steps: 400)
      return play.violation != nil
    }
    #expect(found)
  }
}
