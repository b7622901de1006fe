// Tests which addresses the outbound client connects to and which certificates it trusts, over real sockets.
import Glibc
import NIOCore
import Testing

@testable import Gateway
@testable import HTTPTransport

@Suite struct OutboundEgressTests {
  @Test(arguments: [
    "127.0.0.1", "127.1", "0x7f.1", "2130706433", "017700000001", "0.0.0.0", "0", "[::1]", "[::]",
    "[::ffff:127.0.0.1]", "[::ffff:7f00:1]", "localhost", "a.localhost", "127.0.0.%31",
  ])
  func `no spelling of a local address is connected to`(host: String) async throws {
    let peer = try await ScriptedServer.start { channel, _, _ in channel.send(.ok) }
    try await withOutbound(allowing: []) { caller in
      let failure = try await caller.failure("http://\(host):\(peer.port)/")
      guard case .refusedAddress(_, let range) = failure.reason else {
        Issue.record("\(host): \(failure)")
        return
      }
      #expect(["loopback", "unspecified"].contains(range))
      #expect(failure.isAboutEndpoint)
      #expect(caller.client.figures.connections == 0)
      #expect(caller.client.figures.refusedAddresses == 1)
    }
    #expect(peer.connections == 0)
    try await peer.stop()
  }

  @Test func `a host name is checked by its resolved address on connection`() async throws {
    let peer = try await ScriptedServer.start { channel, _, _ in channel.send(.ok) }
    let name = "svc.example:\(peer.port)"
    try await withOutbound(allowing: ["127.0.0.2/32"]) { settings in
      settings.pinnedNames = ["\(name):127.0.0.1"]
    } _: { caller in
      let failure = try await caller.failure("http://\(name)/")
      #expect(failure.reason == .refusedAddress(IPAddress("127.0.0.1")!, range: "loopback"))
    }
    // If only one of a name's addresses is allowed, the client uses that one.
    try await withOutbound(allowing: ["127.0.0.1/32"]) { settings in
      settings.pinnedNames = ["\(name):127.0.0.3,127.0.0.1"]
    } _: { caller in
      let answer = try await caller.post("http://\(name)/").get()
      #expect(answer.remoteAddress == "127.0.0.1")
      #expect(caller.client.figures.connections == 1)
    }
    #expect(peer.connections == 1)
    try await peer.stop()
  }

  @Test func `proxy environment variables are ignored`() async throws {
    setenv("http_proxy", "http://127.0.0.1:1", 1)
    setenv("all_proxy", "http://127.0.0.1:1", 1)
    defer {
      unsetenv("http_proxy")
      unsetenv("all_proxy")
    }
    let peer = try await ScriptedServer.start { channel, _, _ in channel.send(.ok) }
    try await withOutbound { caller in
      let status = try await caller.post("http://127.0.0.1:\(peer.port)/").get().status
      #expect(status == 200)
    }
    try await peer.stop()
  }

  @Test func `requests to a trusted TLS server share an HTTP/2 connection`()
    async throws
  {
    let certificates = try TestCertificates()
    let tls = certificates.tls
    let trust = try TrustStore(adding: certificates.authority)
    try await withServer {
      $0.tls = tls
    } _: { server in
      try await withOutbound(trust: trust) { caller in
        try await withThrowingTaskGroup(of: Void.self) { group in
          for number in 0..<100 {
            group.addTask {
              let answer = try await caller.post(
                "https://127.0.0.1:\(server.port)/echo", body: "number \(number)"
              ).get()
              #expect(answer.status == 200)
              #expect(answer.protocolVersion == .http2)
              #expect(String(buffer: answer.body) == "number \(number)")
            }
          }
          try await group.waitForAll()
        }
        let named = try await caller.post("https://localhost:\(server.port)/echo").get()
        #expect(named.status == 200)
        // Each of the two host names needs its own connection.
        #expect(caller.client.figures.connections <= 3)
      }
    }
  }

  @Test func `an endless HTTP/2 response is truncated and its connection is reused`() async throws {
    let certificates = try TestCertificates()
    let tls = certificates.tls
    let trust = try TrustStore(adding: certificates.authority)
    try await withServer {
      $0.tls = tls
    } _: { server in
      try await withOutbound(trust: trust) { caller in
        let answer = try await caller.post(
          "https://127.0.0.1:\(server.port)/flood?1073741824"
        ).get()
        #expect(answer.isCut)
        #expect(answer.body.readableBytes == 64 << 10)
        let next = try await caller.post("https://127.0.0.1:\(server.port)/echo", body: "on").get()
        #expect(String(buffer: next.body) == "on")
        #expect(caller.client.figures.connections == 1)
      }
    }
  }

  @Test func `a certificate from an untrusted CA or for another name is rejected`()
    async throws
  {
    let certificates = try TestCertificates()
    let tls = certificates.tls
    try await withServer {
      $0.tls = tls
    } _: { server in
      try await withOutbound { caller in
        let failure = try await caller.failure("https://127.0.0.1:\(server.port)/echo")
        #expect(failure.reason == .tls)
        #expect(failure.text.contains("certificate"))
      }
      let trust = try TrustStore(adding: certificates.authority)
      try await withOutbound(trust: trust) { caller in
        let failure = try await caller.failure("https://127.0.0.2:\(server.port)/echo")
        #expect([.tls, .connect].contains(failure.reason))
      }
    }
  }

  @Test func `an unreadable CA file is rejected`() {
    #expect(throws: TLSError.self) { try TrustStore(adding: "/nonexistent/ca.pem") }
    #expect(throws: TLSError.self) { try TrustStore(adding: "/dev/null") }
  }
}
