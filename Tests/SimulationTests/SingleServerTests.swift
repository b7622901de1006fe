// Tests that a simulated single server keeps its invariants under crashes and faults, and that runs are deterministic.
//
// These tests run ten seeds, and forty in the long suite. `make simulations` runs many more seeds and the planted bugs.
import Samples
import Simulator
import Testing

@Suite struct `The simulator` {
  @Test(arguments: seeds(40, from: 1))
  func `finds no invariant violation`(seed: UInt64) {
    TrapReport.install()
    let outcome = Simulation(seed: seed, trace: Trace()).run(steps: Simulation.stepsInTests)
    #expect(outcome.violation == nil, "\(outcome.report)")
    // An idle run would also find no violation, so check that work was done.
    #expect(outcome.counts.acknowledged > 0 && outcome.counts.crashes > 1, "\(outcome.report)")
  }

  @Test(.long) func `produces identical traces for the same seed`() {
    let traces = (0..<2).map { _ in
      let trace = Trace(keepsText: true)
      _ = Simulation(seed: 7, trace: trace).run(steps: Simulation.stepsInTests)
      return trace.text
    }
    #expect(traces[0].count > 10_000)
    #expect(traces[0] == traces[1])
  }

  @Test(arguments: seeds(2, from: 1))
  func `finds that corruption is reported or harmless`(seed: UInt64) {
    TrapReport.install()
    let outcome = Simulation(seed: seed, trace: Trace())
      .runWithCorruption(steps: Simulation.stepsInTests / 2, trials: 10)
    #expect(outcome.violation == nil, "\(outcome.report)")
  }
}
