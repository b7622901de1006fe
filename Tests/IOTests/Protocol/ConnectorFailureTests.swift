// Tests which error a run reports when its connector sends several.
import Testing

@testable import ConnectorRuntime
@testable import IO

struct ConnectorFailureTests {
  private let service = ConnectorFailure(.system, "stream items: the service answered 500")
  private let token = ConnectorFailure(.configuration, "stream items: the token has expired")
  private let summary = ConnectorFailure(.configuration, "some streams did not sync")

  @Test func `a summary error is retried if the earlier error is retryable`() {
    #expect(summary.combined(up: service) == ConnectorFailure(.system, summary.message))
    #expect(summary.combined(up: summary.combined(up: service)).kind == .system)
  }

  @Test func `a configuration error stays a configuration error`() {
    #expect(summary.combined(up: token) == summary)
    #expect(summary.combined(up: nil) == summary)
  }

  @Test func `a later error of another kind keeps its kind`() {
    #expect(service.combined(up: token) == service)
  }
}
