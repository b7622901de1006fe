// Tests that tiered streams keep their invariants while the bucket, the disks and the nodes fail.
import Samples
import Simulator
import Testing

@Suite struct `Simulated tiering` {
  @Test(arguments: seeds(12, from: 1))
  func `violates no invariant on one server`(seed: UInt64) {
    TrapReport.install()
    let outcome = Simulation(seed: seed, trace: Trace(), isTiered: true)
      .run(steps: Simulation.stepsInTests)
    #expect(outcome.violation == nil, "\(outcome.report)")
    // A few uploads can all be trimmed before their eviction.
    let uploadsMax = outcome.counts.evictions > 0 ? Int.max : 4
    #expect((1...uploadsMax).contains(outcome.counts.uploads), "\(outcome.report)")
  }

  @Test(arguments: seeds(12, from: 1))
  func `violates no invariant in a cluster`(seed: UInt64) {
    TrapReport.install()
    let outcome = ClusterSimulation(seed: seed, trace: Trace(), isTiered: true)
      .run(steps: ClusterSimulation.stepsInTests)
    #expect(outcome.violation == nil, "\(outcome.report)")
    #expect(outcome.counts.uploads > 0 && outcome.counts.evictions > 0, "\(outcome.report)")
  }
}
