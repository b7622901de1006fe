// Tests that injected loss and delay match their settings and are reproducible.
import Testing

@testable import Membership

@Suite struct ImpairmentTests {
  @Test func `decisions depend only on the seed`() {
    func decisions(_ seed: UInt64) -> [Impairment.Decision] {
      var impairment = Impairment(
        seed: seed, loss: 0.3, delay: .milliseconds(1) ... .milliseconds(9))
      return (0..<100).map { _ in impairment.decision(after: .zero) }
    }
    #expect(decisions(7) == decisions(7))
    #expect(decisions(7) != decisions(8))
  }

  @Test func `the loss rate and delays match the settings`() {
    var impairment = Impairment(
      seed: 1, loss: 0.3, delay: .milliseconds(5) ... .milliseconds(20))
    var lost = 0
    for _ in 0..<10_000 {
      switch impairment.decision(after: .seconds(1)) {
      case .lost: lost += 1
      case .late(let delay): #expect(.milliseconds(5) ... .milliseconds(20) ~= delay)
      case .sent: Issue.record("every datagram takes a while")
      }
    }
    #expect(2_800...3_200 ~= lost)
  }

  @Test func `datagrams outside the time window are unaffected`() {
    var impairment = Impairment(seed: 1, loss: 1, window: .seconds(10) ..< .seconds(20))
    #expect(impairment.decision(after: .seconds(9)) == .sent)
    #expect(impairment.decision(after: .seconds(10)) == .lost)
    #expect(impairment.decision(after: .seconds(20)) == .sent)
  }
}
