// Tests requests that reach a node which does not own their resource.
import Engine
import NIOCore
import Testing
import Wire

@testable import EngineCore
@testable import Gateway
@testable import GatewayCore

extension TestNode {
  fileprivate func prepare() async throws {
    try await test.makeStream("orders")
    let made = try await test.json(
      "PUT", "/v1/subscriptions/work", "{\"stream\":\"orders\",\"ordering\":\"none\"}")
    #expect(made.status == 201, "\(made.text)")
  }

  fileprivate func append(_ text: String) async throws {
    let appended = try await test.append(
      "/v1/streams/orders/records", "application/x-ndjson", text)
    #expect(appended.status == 200, "\(appended.text)")
  }

  fileprivate var consumers: Int {
    get async throws {
      let answer = try await test.send("GET", "/v1/subscriptions/work/consumers")
      return answer.json["items"]?.asArray?.count ?? -1
    }
  }
}

/// Runs `body` with two nodes that have the same subscription, which the second node owns.
private func withOwner(
  _ gateway: GatewayConfiguration = GatewayConfiguration(),
  _ body: @Sendable @escaping (TestNode, TestNode) async throws -> Void
) async throws {
  try await withNodes(gateway: gateway) { one, two in
    try await one.prepare()
    try await two.prepare()
    one.home.withLock { $0 = .node(two.id) }
    try await body(one, two)
  }
}

private func pull(_ client: Client, wait: String, _ lines: String = "") throws -> ClientResponse {
  let body = "{\"wait\":\"\(wait)\"}"
  try client.send(
    "POST /v1/subscriptions/work:pull HTTP/1.1\r\nHost: localhost\r\n\(lines)"
      + "Content-Type: application/json\r\nContent-Length: \(body.utf8.count)\r\n\r\n\(body)")
  return try client.answer()
}

struct ForwardedRequestTests {
  @Test func `the owner serves a forwarded request under the same request ID`() async throws {
    try await withOwner { one, two in
      try await two.append("1\n2\n")
      let client = try Client(port: one.server.port)
      let answer = try pull(client, wait: "5s", "Request-Id: mine\r\n")
      #expect(answer.status == 200 && answer.body.contains("\"value\":1"), "\(answer)")
      #expect(answer.headers["request-id"] == "mine")
      #expect(answer.headers["content-type"] == "application/json")
      #expect(try client.get("/v1/subscriptions/work").status == 200)
      // Requests for missing resources and for resources without an owner are served locally.
      #expect(try client.get("/v1/subscriptions/other").status == 404)
      #expect(try client.get("/v1/streams/orders").status == 200)
    }
  }

  @Test func `events are relayed as they happen until the client disconnects`() async throws {
    try await withOwner { one, two in
      let client = try Client(port: one.server.port)
      try client.send(
        "GET /v1/subscriptions/work/messages HTTP/1.1\r\nHost: localhost\r\n"
          + "Accept: text/event-stream\r\n\r\n")
      #expect(try client.receive(through: "\r\n\r\n").contains("text/event-stream"))
      _ = try client.receive(through: "event: open")
      #expect(try await two.consumers == 1)
      try await two.append("42\n")
      _ = try client.receive(through: "\"value\":42")
      client.reset()
      #expect(try await two.until { try await two.consumers == 0 })
    }
  }

  @Test func `a pull returns no messages once its client has half-closed`() async throws {
    try await withOwner { one, two in
      let client = try Client(port: one.server.port)
      let body = "{\"wait\":\"30s\"}"
      try client.send(
        "POST /v1/subscriptions/work:pull HTTP/1.1\r\nHost: localhost\r\n"
          + "Content-Type: application/json\r\nContent-Length: \(body.utf8.count)\r\n\r\n\(body)")
      client.endSending()
      let answer = try client.answer()
      #expect(answer.status == 200 && answer.body.hasPrefix("{\"messages\":[]"), "\(answer)")
    }
  }

  @Test func `forwarding retries until the owner is known`() async throws {
    try await withOwner { one, two in
      one.home.withLock { $0 = .nowhere("it is moving") }
      one.executor.schedule(after: .milliseconds(200)) {
        one.home.withLock { $0 = .node(two.id) }
      }
      // The owner's own view changes even later. Until then it responds that it is not the owner.
      two.home.withLock { $0 = .node(one.id) }
      two.executor.schedule(after: .milliseconds(500)) { two.home.withLock { $0 = .here } }
      let client = try Client(port: one.server.port)
      #expect(try client.get("/v1/subscriptions/work").status == 200)
    }
  }

  @Test func `a request that a stopping owner rejects is retried`() async throws {
    try await withOwner { one, two in
      await two.test.gateway.drain()
      one.executor.schedule(after: .milliseconds(300)) { one.home.withLock { $0 = .here } }
      let client = try Client(port: one.server.port)
      #expect(try client.get("/v1/subscriptions/work").status == 200)
    }
  }

  @Test func `HEAD reports the length of GET and attaches no consumer`() async throws {
    try await withOwner { one, two in
      let client = try Client(port: one.server.port)
      func head(_ path: String) throws -> ClientResponse {
        try client.send("HEAD \(path) HTTP/1.1\r\nHost: localhost\r\n\r\n")
        return try client.answer(toHEAD: true)
      }
      let whole = try client.get("/v1/subscriptions/work")
      let short = try head("/v1/subscriptions/work")
      #expect(short.status == 200 && short.headers["content-length"] != nil)
      #expect(short.headers["content-length"] == whole.headers["content-length"])
      #expect(try head("/v1/subscriptions/work/messages").status == 200)
      #expect(try await two.consumers == 0)
    }
  }

  @Test func `a forwarded request is not forwarded again`() async throws {
    try await withOwner { one, two in
      two.home.withLock { $0 = .node(one.id) }
      var raw = try RawNode(two)
      let (_, proof) = try raw.greet()
      #expect(try raw.ask(PeerPath.proof, proof).isOK)
      try raw.send("GET", "/v1/subscriptions/work", [], ["millrace-access", "- admin"])
      let (isOK, body) = try raw.answer()
      let text = String(decoding: body, as: UTF8.self)
      #expect(!isOK && text.contains("\"owner_moved\"") && text.contains("\"applied\":\"no\""))
    }
  }

  @Test(arguments: [false, true])
  func `a stopping server ends forwarded event streams with an event`(isQuiet: Bool)
    async throws
  {
    var gateway = GatewayConfiguration()
    if isQuiet { gateway.heartbeatInterval = .milliseconds(200) }
    try await withOwner(gateway) { one, _ in
      let client = try Client(port: one.server.port)
      try client.send(
        "GET /v1/subscriptions/work/messages HTTP/1.1\r\nHost: localhost\r\n"
          + "Accept: text/event-stream\r\n\r\n")
      _ = try client.receive(through: "event: open")
      _ = try client.receive(through: "\n\n")
      if isQuiet { _ = try client.receive(through: ": hb\n") }
      await one.test.gateway.drain()
      _ = try client.receive(through: "\"stopping\"")
    }
  }
}
