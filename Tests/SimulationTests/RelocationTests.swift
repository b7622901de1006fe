// Tests that relocations remove erased bytes and keep every other record through crashes, takeovers and partitions.
import Glibc
import Samples
import Simulator
import Testing

@Suite struct `Simulated relocations` {
  @Test(arguments: seeds(8, from: 1))
  func `violate no invariant`(seed: UInt64) {
    TrapReport.install()
    let outcome = PoolSimulation(relocationsWith: seed, trace: Trace())
      .run(steps: PoolSimulation.relocationStepsDefault)
    #expect(outcome.violation == nil, "\(outcome.report)")
    #expect(outcome.counts.relocations > 0, "\(outcome.report)")
  }

  /// Runs in a child process, because a precondition in the store may be what detects the bug.
  @Test(arguments: isLong ? RelocationBug.allCases : [.deletionOnlyPurges])
  func `detect a planted bug within a few seeds`(bug: RelocationBug) async {
    await #expect(processExitsWith: .failure) { [bug] in
      for seed in 1...200 as ClosedRange<UInt64> {
        let outcome = PoolSimulation(relocationsWith: seed, trace: Trace(), bug: bug)
          .run(steps: PoolSimulation.relocationStepsDefault)
        if outcome.violation != nil { exit(EXIT_FAILURE) }
      }
    }
  }
}
