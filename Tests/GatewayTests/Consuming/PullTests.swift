// Tests that messages are released when a pull response does not reach its client.
import Engine
import NIOCore
import Testing
import Wire

@testable import Gateway

private let jsonType = [("content-type", "application/json")]

extension TestGateway {
  fileprivate func pull(isLost: Bool = false) async throws -> TestResponse {
    try await send(
      "POST", "/v1/subscriptions/work:pull", jsonType,
      body: ByteBuffer(string: "{\"wait\":\"5s\"}"),
      isLost: isLost)
  }
}

private func messages(_ response: TestResponse) -> [String] {
  (response.json["messages"]?.asArray ?? []).map {
    "\($0["record"]?["value"]?.asInteger ?? -1) for the \($0["delivery"]?.asInteger ?? -1). time"
  }
}

struct PullTests {
  @Test func `messages of a lost response go to the next pull without counting as a delivery`()
    async throws
  {
    try await TestGateway.with { gateway in
      try await gateway.makeStream("orders", shards: 2)
      let created = try await gateway.json(
        "PUT", "/v1/subscriptions/work", "{\"stream\":\"orders\",\"ordering\":\"shard\"}")
      #expect(created.status == 201, "\(created.text)")
      // Append one batch, because a pull may return as soon as the first of several is available.
      let appended = try await gateway.append(
        "/v1/streams/orders/shards/1/records", "application/x-ndjson", "0\n1\n2\n")
      #expect(appended.status == 200, "\(appended.text)")
      let all = (0..<3).map { "\($0) for the 1. time" }
      for isLost in [true, true, true, false] {
        let response = try await gateway.pull(isLost: isLost)
        #expect(messages(response) == all, "\(response.text)")
      }
    }
  }
}
