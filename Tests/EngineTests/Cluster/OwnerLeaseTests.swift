// Tests when an owner's lease is valid and when it needs renewal.
import Testing
import Wire

@testable import Engine
@testable import EngineCore

@Suite struct OwnerLeaseTests {
  private static func term() -> OwnerLease { OwnerLease(.milliseconds(400), requestedAt: .zero) }

  @Test func `a lease runs from when a write was sent and expires before the next owner starts`() {
    var term = Self.term()
    #expect(term.isValid(at: .milliseconds(349)))
    #expect(!term.isValid(at: .milliseconds(350)))
    term.sent(upTo: Offset(5), at: .milliseconds(300))
    // The lease tracks one write at a time, so only the first of these two can extend it.
    term.sent(upTo: Offset(9), at: .milliseconds(600))
    #expect(!term.isValid(at: .milliseconds(620)))
    term.accepted(upTo: Offset(4))
    #expect(!term.isValid(at: .milliseconds(620)))
    term.accepted(upTo: Offset(9))
    #expect(term.isValid(at: .milliseconds(620)))
    #expect(term.needsRenewal(at: .milliseconds(620)))
    #expect(!term.isValid(at: .milliseconds(650)))
  }

  @Test func `a lost write does not extend the lease`() {
    var term = Self.term()
    term.sent(upTo: Offset(5), at: .milliseconds(300))
    term.lost()
    term.accepted(upTo: Offset(5))
    #expect(!term.isValid(at: .milliseconds(400)))
    term.renewed(since: .milliseconds(390))
    #expect(term.isValid(at: .milliseconds(400)))
  }
}
