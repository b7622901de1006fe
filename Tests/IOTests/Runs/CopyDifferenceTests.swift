// Tests which of a copy's differences are kept, since dismissals hide them by their time.
import Testing
import Wire

@testable import ConnectorRuntime

@Suite struct CopyDifferenceTests {
  @Test(arguments: [(CopyDifference.Cause.surplus, 1), (.lasting, 8)])
  func `the latest differences are kept in any order of reports`(
    cause: CopyDifference.Cause, limit: Int
  ) {
    // Each step visits all 13 times in another order, and then repeats them.
    for step: Int64 in 1..<13 {
      var kept: [CopyDifference] = []
      var times: Set<Int64> = []
      for index: Int64 in 0..<26 {
        let time = index * step % 13
        let before = kept
        let hasChanged = kept.note(
          CopyDifference(cause, "\(time)", at: Timestamp(milliseconds: time)))
        times.insert(time)
        let keptTimes: [Int64] = kept.map(\.at.milliseconds).sorted()
        #expect(keptTimes == Array(times.sorted().suffix(limit)))
        #expect(hasChanged == (kept != before))
      }
    }
  }
}
