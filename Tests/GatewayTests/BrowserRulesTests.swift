// Tests the Host, Origin and form checks, and the CORS headers.
import NIOCore
import Testing

@testable import Gateway
@testable import GatewayCore
@testable import HTTPTransport

private func head(
  _ headers: [(String, String)] = [], host: String = "localhost:8420", isTLS: Bool = false
) -> RequestHead {
  RequestHead(
    method: "POST", path: "/v1/streams", headers: Headers(headers.map { ($0.0, $0.1) }),
    authority: host, isTLS: isTLS)
}

private func rules(_ origins: [String] = [], loopbackOnly: Bool = true) -> BrowserRules {
  var configuration = GatewayConfiguration()
  configuration.allowedOrigins = origins
  configuration.checksHost = loopbackOnly
  return BrowserRules(configuration)
}

extension BrowserRules {
  fileprivate func rejection(_ head: RequestHead) -> ErrorCode? {
    do throws(Problem) {
      try admit(head)
      return nil
    } catch {
      return error.errorCode
    }
  }
}

struct BrowserRulesTests {
  @Test(arguments: [
    "localhost", "LOCALHOST", "localhost:8420", "127.0.0.1", "127.0.0.1:1", "127.255.0.3:8420",
    "[::1]", "[::1]:8420",
  ])
  func `loopback host names are accepted`(host: String) {
    #expect(BrowserRules.isLoopback(host))
    #expect(rules().rejection(head(host: host)) == nil)
  }

  @Test(arguments: [
    "evil.example", "127.evil.example", "127.0.0.1.evil.example", "localhost.evil.example",
    "127.0.0.256", "127.0.0", "0.0.0.0", "10.0.0.1", "[::2]", "[::1]evil", "[::1", "::1",
    "localhost:80a", "localhost:", "127.0.0.1:8420:1", "127.0.0.01", "127.1.1.1.1",
  ])
  func `other host names are rejected without tokens`(host: String) {
    // A colon without digits is an empty port, which RFC 3986 allows.
    let isAllowed = host == "localhost:"
    #expect(BrowserRules.isLoopback(host) == isAllowed)
    #expect(rules().rejection(head(host: host)) == (isAllowed ? nil : .foreignHost))
    #expect(rules(loopbackOnly: false).rejection(head(host: host)) == nil)
  }

  @Test func `same-origin requests are accepted`() {
    #expect(rules().rejection(head([("origin", "http://localhost:8420")])) == nil)
    #expect(rules().rejection(head([("origin", "https://localhost:8420")], isTLS: true)) == nil)
  }

  @Test(arguments: [
    "https://evil.example", "null", "http://localhost:8421", "https://localhost:8420",
    "http://localhost:8420.evil.example", "file://", "",
  ])
  func `requests from other origins are rejected`(origin: String) {
    #expect(rules().rejection(head([("origin", origin)])) == .foreignOrigin)
  }

  @Test func `an allowed origin is accepted and gets CORS headers`() {
    let rules = rules(["https://app.example"])
    let named = head([("origin", "https://app.example")])
    #expect(rules.rejection(named) == nil)
    #expect(rules.rejection(head([("origin", "https://app.example.evil")])) == .foreignOrigin)
    let dressed = rules.withCORS(Headers(), for: named)
    #expect(dressed["access-control-allow-origin"] == "https://app.example")
    #expect(dressed["vary"] == "Origin")
    #expect(dressed["access-control-expose-headers"]?.contains("Millrace-Cursor") == true)
    // Caches must know that the response depends on Origin, even if the request had none.
    #expect(rules.withCORS(Headers(), for: head())["vary"] == "Origin")
    #expect(rules.withCORS(Headers(), for: head())["access-control-allow-origin"] == nil)
  }

  @Test func `responses have no CORS headers when no origin is allowed`() {
    let dressed = rules().withCORS(
      Headers([("etag", "1")]), for: head([("origin", "http://localhost:8420")]))
    #expect(dressed.fields.count == 1)
  }

  @Test func `the wildcard allows any origin`() {
    #expect(rules(["*"]).rejection(head([("origin", "https://any.example")])) == nil)
  }

  @Test func `a preflight response lists the methods and headers`() {
    let rules = rules(["https://app.example"])
    var headers = Headers()
    rules.addPreflightHeaders(
      head([
        ("origin", "https://app.example"), ("access-control-request-method", "POST"),
        (
          "access-control-request-headers",
          "last-event-id, record-header-trace, ce-id, x-odd, no token"
        ),
      ]), allow: "GET, HEAD, POST, OPTIONS", into: &headers)
    #expect(headers["access-control-allow-methods"] == "GET, HEAD, POST, OPTIONS")
    let taken = headers["access-control-allow-headers"] ?? ""
    // Unknown headers are harmless, so they are allowed.
    for name in ["Last-Event-ID", "Content-Type", "record-header-trace", "ce-id", "x-odd"] {
      #expect(taken.contains(name), "\(name)")
    }
    #expect(!taken.contains("no token"))
  }

  @Test func `a preflight without an allowed origin gets no CORS headers`() {
    var headers = Headers()
    rules().addPreflightHeaders(
      head([("origin", "http://localhost:8420"), ("access-control-request-method", "POST")]),
      allow: "GET", into: &headers)
    #expect(headers.fields.isEmpty)
  }

  @Test(arguments: [
    "application/x-www-form-urlencoded", "multipart/form-data; boundary=x",
    "Application/X-WWW-Form-Urlencoded ; charset=utf-8",
  ])
  func `form content types are always rejected`(type: String) {
    #expect(rules().rejection(head([("content-type", type)])) == .unsupportedMediaType)
  }
}
