// Tests that the header cache gives the same results as parsing every head.
import Samples
import Testing
import Wire

@testable import Gateway
@testable import HTTPTransport

private typealias Field = (name: String, value: String)

@Suite struct HeaderCacheTests {
  private static let limits = {
    var limits = TransportLimits()
    limits.headBytesMax = 600
    limits.bodyBytesMax = 1000
    return limits
  }()

  /// Generates a head that a client sends repeatedly. A nil field stands for `content-length`.
  private func template(_ random: inout Random) -> (path: String, fields: [Field?]) {
    let some: [Field] = [
      ("content-type", "application/json"), ("expect", "100-continue"), ("request-id", "r-1"),
      ("connection", "close"), ("authorization", "Bearer a"), ("authorization", "Bearer b"),
      ("transfer-encoding", "chunked"), ("content-length", "7"), ("x-content-length", "7"),
      ("x-note", "content-length: 9"), ("x-name", "Zoë"),
      ("record-key", Self.changing), ("idempotency-key", Self.changing),
      ("request-id", Self.changing), ("x-trace", Self.changing), ("accept", Self.changing),
      // This is close to the size limit, so the number of digits in the length decides whether the head fits.
      ("x-fill", String(repeating: "f", count: random.element(of: [330, 500]) + random.below(30))),
    ]
    let fields: [Field?] = (0..<random.below(5)).map { _ in random.element(of: some) }
    return (
      random.element(of: ["/a", "/upload", "/a?k=1"]),
      (fields + [("host", "h"), nil]).shuffled(using: &random)
    )
  }

  /// Stands for a value that `varied` replaces in each request.
  private static let changing = "*"

  private func varied(_ field: Field, _ random: inout Random) -> Field {
    guard field.value == Self.changing else { return field }
    let unusual = ["", " a", "a\t", "é", "a: b", "a\u{7f}", String(repeating: "k", count: 300)]
    return (field.name, random.oneIn(6) ? random.element(of: unusual) : "k\(random.below(1000))")
  }

  private func length(_ random: inout Random) -> String {
    guard random.oneIn(6) else { return "\(1 + random.below(random.element(of: [9, 99, 999])))" }
    return random.element(of: [
      "0", "07", "", "+7", "7 ", "7,7", "1000", "1001", "9999999999", "7x",
    ])
  }

  private func corrupt(_ bytes: inout [UInt8], _ random: inout Random) {
    guard !bytes.isEmpty else { return }
    bytes[random.below(bytes.count)] = random.element(of: [
      0, 9, 10, 13, 32, 48, 58, 80, 99, 200, 255,
    ])
  }

  @Test(arguments: seeds()) func `cached and uncached HTTP 1 heads parse identically`(seed: UInt64)
  {
    var random = Random(seed: seed)
    let known = HeaderCache<HTTP1Head>()
    let templates = (0..<6).map { _ in template(&random) }
    for _ in 0..<300 {
      var input: [UInt8] = []
      for _ in 0...random.below(3) {
        let ((path, fields), length) = (random.element(of: templates), length(&random))
        let lines = fields.map {
          $0.map { varied($0, &random) }.map { "\($0.name): \($0.value)" }
            ?? "Content-Length: \(length)"
        }
        var head = Array(
          (["POST \(path) HTTP/1.1"] + lines + ["", ""]).joined(separator: "\r\n").utf8)
        if random.oneIn(10) { corrupt(&head, &random) }
        if random.oneIn(10) { input += Array(random.element(of: ["\r\n", "\r\n\r\n"]).utf8) }
        input += head + [UInt8](repeating: 80, count: min(Int(length) ?? 0, 1001))
      }
      let cuts = (0..<random.below(3)).map { _ in random.below(input.count) }
      #expect(
        parse(input, cuts: cuts, limits: Self.limits, known: known)
          == parse(input, cuts: cuts, limits: Self.limits))
    }
  }

  @Test(arguments: seeds()) func `cached and uncached HTTP 2 heads parse identically`(seed: UInt64)
  {
    var random = Random(seed: seed)
    let known = HeaderCache<HTTP2Head>()
    var reader = HTTP2HeadReader(limits: Self.limits)
    let templates = (0..<6).map { _ in template(&random) }
    for _ in 0..<600 {
      let ((path, own), length) = (random.element(of: templates), length(&random))
      let regular = own.map { varied($0 ?? ("content-length", length), &random) }
      var fields = (Self.pseudoFields(path) + regular)
        .map { (name: $0.name, value: Array($0.value.utf8)) }
      if random.oneIn(4) { fields.removeAll { $0.name == "content-length" } }
      if random.oneIn(10) { corrupt(&fields[random.below(fields.count)].value, &random) }
      if random.oneIn(20) { fields.insert(("x-long", .init(repeating: 97, count: 3000)), at: 3) }
      let invalid = random.oneIn(20) ? random.below(fields.count) : nil
      var builder = HTTP2HeadBuilder()
      reader.begin()
      for (index, field) in fields.enumerated() {
        if index == invalid {
          builder.reject(.malformed(.http2Messaging))
          reader.reject(.malformed(.http2Messaging))
        }
        withBytes(field.name, field.value) {
          builder.add($0, $1, limits: Self.limits)
          reader.add($0, $1)
        }
      }
      let head = reader.finish(isTLS: false, known: known)
      #expect(text(head) == text(builder.finished(isTLS: false)))
    }
  }

  @Test func `the third identical head comes from the cache with its own body length`() throws {
    let (first, second) = (HeaderCache<HTTP1Head>(), HeaderCache<HTTP2Head>())
    var reader = HTTP2HeadReader(limits: Self.limits)
    for (length, shared) in [("5", "5"), ("60", "60"), ("700", "60")] {
      var (parser, position) = (HTTP1Parser(limits: Self.limits, isTLS: false), 0)
      let event = Array("POST /a HTTP/1.1\r\nContent-Length: \(length)\r\nHost: h\r\n\r\n".utf8)
        .withUnsafeBytes { parser.next(in: $0, at: &position, known: first) }
      let one: HTTP1Head? = if case .head(let head) = event { head } else { nil }
      reader.begin()
      for field in Self.pseudoFields("/a") + [("content-length", length)] {
        withBytes(field.name, Array(field.value.utf8)) { reader.add($0, $1) }
      }
      let two = reader.finish(isTLS: false, known: second)
      for var request in [try #require(one).request, two.request] {
        #expect(request.sharedHeaders["content-length"] == shared)
        #expect(request.headers["content-length"] == length)
        request.clientName = "changed"
        #expect(request.headers["content-length"] == length)
      }
    }
  }

  @Test func `a cached head has the keys of its own request`() throws {
    let known = HeaderCache<HTTP1Head>()
    func request(key: [UInt8], length: Int) -> RequestHead? {
      var (parser, position) = (HTTP1Parser(limits: Self.limits, isTLS: false), 0)
      let head =
        Array("POST /a HTTP/1.1\r\nHost: h\r\nRecord-Key: ".utf8) + key
        + Array("\r\nRequest-Id: r\(length)\r\nContent-Length: \(length)\r\n\r\n".utf8)
      let event = head.withUnsafeBytes { parser.next(in: $0, at: &position, known: known) }
      return if case .head(let head) = event { head.request } else { nil }
    }
    for (length, shared) in [(1, "1"), (2, "2"), (3, "2")] {
      let head = try #require(request(key: Array("k\(length)".utf8), length: length))
      #expect(head.sharedHeaders["content-length"] == shared)
      #expect(head.sharedHeaders["record-key"] == "k\(length)")
      #expect(head.requestID == "r\(length)")
    }
    let marker = try #require(request(key: [255, 255], length: 4))
    #expect(marker.sharedHeaders["record-key"] == FieldText.undecodable)
  }

  private static func pseudoFields(_ path: String) -> [Field] {
    [(":method", "POST"), (":scheme", "http"), (":path", path)]
  }

  private func withBytes(
    _ name: String, _ value: [UInt8],
    _ body: (UnsafeRawBufferPointer, UnsafeRawBufferPointer) -> Void
  ) {
    Array(name.utf8).withUnsafeBytes { name in value.withUnsafeBytes { body(name, $0) } }
  }

  private func text(_ head: HTTP2Head) -> [String] {
    let request = head.request
    return [
      request.method, request.path, request.query ?? "-", request.authority,
      request.requestID ?? "-", "\(head.contentLength ?? -1) \(head.expectsContinue)",
      head.problem.map { "\($0)" } ?? "-",
    ] + request.headers.fields.map { "\($0.name): \($0.value)" }
  }
}
