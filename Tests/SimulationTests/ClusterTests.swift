// Tests that a simulated cluster keeps its invariants while nodes crash, pause and are partitioned.
import Glibc
import Samples
import Simulator
import Testing

@Suite struct `A simulated cluster` {
  @Test(arguments: seeds(40, from: 1))
  func `violates no invariant`(seed: UInt64) {
    TrapReport.install()
    let outcome = ClusterSimulation(seed: seed, trace: Trace())
      .run(steps: ClusterSimulation.stepsInTests)
    #expect(outcome.violation == nil, "\(outcome.report)")
    #expect(outcome.counts.acknowledged > 0, "\(outcome.report)")
  }

  @Test(.long) func `produces identical traces for the same seed`() {
    let traces = (0..<2).map { _ in
      let trace = Trace(keepsText: true)
      _ = ClusterSimulation(seed: 3, trace: trace).run(steps: ClusterSimulation.stepsInTests)
      return trace.text
    }
    #expect(traces[0].count > 10_000)
    #expect(traces[0] == traces[1])
  }

  /// Runs in a child process, because a precondition in the Engine may be what detects the bug.
  @Test(arguments: isLong ? ClusterBug.allCases : [.twoOwners])
  func `detects a planted bug within a few seeds`(bug: ClusterBug) async {
    await #expect(processExitsWith: .failure) { [bug] in
      for seed in 1...20 as ClosedRange<UInt64> {
        let outcome = ClusterSimulation(seed: seed, trace: Trace(), bug: bug)
          .run(steps: ClusterSimulation.stepsInTests)
        if outcome.violation != nil { exit(EXIT_FAILURE) }
      }
    }
  }
}
