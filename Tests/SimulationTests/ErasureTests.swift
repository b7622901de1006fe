// Tests that erasures hide and remove exactly the erased records through faults, crashes and power losses.
import Samples
import Simulator
import Testing

@Suite struct `Simulated erasure` {
  private func run(_ seed: UInt64, bug: PlantedBug? = nil, isTiered: Bool = false) -> Outcome {
    TrapReport.install()
    return ErasureSimulation(seed: seed, trace: Trace(), bug: bug, isTiered: isTiered)
      .run(steps: ErasureSimulation.stepsDefault)
  }

  @Test(arguments: seeds(16, from: 1))
  func `violates no invariant`(seed: UInt64) {
    let outcome = run(seed, isTiered: seed % 4 == 0)
    #expect(outcome.violation == nil, "\(outcome.report)")
    #expect(outcome.counts.erasureBatches > 0 && outcome.counts.crashes > 1, "\(outcome.report)")
  }

  @Test(arguments: PlantedBug.allCases.filter(\.needsErasure))
  func `detects a missing sync within a few seeds`(bug: PlantedBug) {
    #expect((1...20 as ClosedRange<UInt64>).contains { run($0, bug: bug).violation != nil })
  }
}
