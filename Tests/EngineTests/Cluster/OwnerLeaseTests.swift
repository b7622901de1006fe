// When an owner may rely on being the only one, and when it has to ask.
import Testing
import Wire

@testable import Engine

@Suite struct OwnerLeaseTests {
  private static func term() -> OwnerLease { OwnerLease(.milliseconds(400), requestedAt: .zero) }

  @Test func `a term ends before the next owner begins, whatever was accepted last`() {
    var term = Self.term()
    #expect(term.isValid(at: .milliseconds(349)))
    #expect(!term.isValid(at: .milliseconds(350)))
    term.sent(upTo: Offset(5), at: .milliseconds(300))
    // Only one is measured at a time, and the first says less.
    term.sent(upTo: Offset(9), at: .milliseconds(600))
    #expect(!term.isValid(at: .milliseconds(620)))
    term.accepted(upTo: Offset(4))
    #expect(!term.isValid(at: .milliseconds(620)))
    term.accepted(upTo: Offset(9))
    #expect(term.isValid(at: .milliseconds(620)))
    #expect(term.needsRenewal(at: .milliseconds(620)))
    #expect(!term.isValid(at: .milliseconds(650)))
  }

  @Test func `what came to nothing proves nothing`() {
    var term = Self.term()
    term.sent(upTo: Offset(5), at: .milliseconds(300))
    term.lost()
    term.accepted(upTo: Offset(5))
    #expect(!term.isValid(at: .milliseconds(400)))
    term.renewed(since: .milliseconds(390))
    #expect(term.isValid(at: .milliseconds(400)))
  }
}
