// Compares the dispatcher with its reference model on random sequences of operations.
import Samples
import Testing

@testable import Engine

struct DispatchModelTests {
  @Test(arguments: seeds(8)) func `the dispatcher behaves like its reference model`(part: UInt64)
    throws
  {
    for seed in (part * 30)..<(part * 30 + 30) {
      var schedule = DispatchSchedule(seed: seed)
      try schedule.run(steps: 300)
    }
  }
}
