// Tests that a bucket has one owner through crashes, clones, rehearsals and takeovers.
import Samples
import Simulator
import Testing

@Suite struct `Simulated owners of a bucket` {
  private func run(_ seed: UInt64, bug: OwnershipBug? = nil) -> Outcome {
    OwnershipSimulation(seed: seed, trace: Trace(), bug: bug)
      .run(steps: OwnershipSimulation.stepsDefault)
  }

  @Test(arguments: seeds(5, from: 1))
  func `violate no invariant`(seed: UInt64) {
    let outcome = run(seed)
    #expect(outcome.violation == nil, "\(outcome.report)")
    #expect(outcome.counts.acknowledged > 0 && outcome.counts.moves > 0, "\(outcome.report)")
  }

  @Test func `repeat a seed exactly`() {
    #expect(run(1).traceHash == run(1).traceHash)
  }

  @Test(arguments: OwnershipBug.allCases)
  func `detect a planted bug within a few seeds`(bug: OwnershipBug) {
    #expect((1...10 as ClosedRange<UInt64>).contains { run($0, bug: bug).violation != nil })
  }
}
