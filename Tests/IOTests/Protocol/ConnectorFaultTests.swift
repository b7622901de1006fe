// Tests which error a run reports when its connector sends several.
import Testing

@testable import IO

struct ConnectorFaultTests {
  private let service = ConnectorFault(.system, "stream items: the service answered 500")
  private let token = ConnectorFault(.configuration, "stream items: the token has expired")
  private let summary = ConnectorFault(.configuration, "some streams did not sync")

  @Test func `a summary error is retried if the earlier error is retryable`() {
    #expect(summary.summing(up: service) == ConnectorFault(.system, summary.message))
    #expect(summary.summing(up: summary.summing(up: service)).kind == .system)
  }

  @Test func `a configuration error stays a configuration error`() {
    #expect(summary.summing(up: token) == summary)
    #expect(summary.summing(up: nil) == summary)
  }

  @Test func `a later error of another kind keeps its kind`() {
    #expect(service.summing(up: token) == service)
  }
}
