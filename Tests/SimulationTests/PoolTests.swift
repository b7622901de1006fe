// Tests that pooled shards keep every acknowledged record through takeovers, trims and moves.
import Glibc
import Samples
import Simulator
import Testing

@Suite struct `Simulated pools` {
  @Test(arguments: seeds(40, from: 1))
  func `violate no invariant`(seed: UInt64) {
    TrapReport.install()
    let outcome = PoolSimulation(seed: seed, trace: Trace()).run(steps: PoolSimulation.stepsDefault)
    #expect(outcome.violation == nil, "\(outcome.report)")
    #expect(outcome.counts.acknowledged > 0 && outcome.counts.moves > 0, "\(outcome.report)")
  }

  /// Runs in a child process, because a precondition in the store may be what detects the bug.
  @Test(arguments: isLong ? PoolBug.allCases : [.wildcardFence])
  func `detect a planted bug within a few seeds`(bug: PoolBug) async {
    await #expect(processExitsWith: .failure) { [bug] in
      for seed in 1...100 as ClosedRange<UInt64> {
        let outcome = PoolSimulation(seed: seed, trace: Trace(), bug: bug)
          .run(steps: PoolSimulation.stepsDefault)
        if outcome.violation != nil { exit(EXIT_FAILURE) }
      }
    }
  }
}
