// Tests quota accounting, including a comparison with a simple model of a token bucket.
import Testing
import Wire

@testable import Engine
@testable import EngineCore

/// A token bucket in integer arithmetic, with billionths of a token and whole nanoseconds.
private struct PlainBucket {
  static let one = 1_000_000_000
  let rate: Int
  var level: Int

  init(rate: Int) {
    self.rate = rate
    level = rate * Self.one
  }

  mutating func wait(nanoseconds: Int) {
    level = min(rate * Self.one, level + rate * nanoseconds)
  }
}

@Suite struct QuotaTests {
  @Test(arguments: 0..<20 as Range<UInt64>)
  func `random requests from several tokens match the model`(seed: UInt64) throws {
    var random = Random(seed: seed)
    var now = Duration.seconds(1000)
    let rates = (0..<5).map { _ in
      (
        requests: Int.random(in: 1...50, using: &random),
        bytes: Int.random(in: 1...5000, using: &random)
      )
    }
    var quotas = try rates.enumerated().map { index, rate in
      try #require(
        Quota(
          [.requestsPerSecond: rate.requests, .bytesPerSecond: rate.bytes], of: .token("t\(index)"),
          before: nil))
    }
    var requests = rates.map { PlainBucket(rate: $0.requests) }
    var bytes = rates.map { PlainBucket(rate: $0.bytes) }
    var passed = 0
    for _ in 0..<2000 {
      let pause = Int.random(in: 0...20_000_000, using: &random)
      now += .nanoseconds(pause)
      for index in rates.indices {
        requests[index].wait(nanoseconds: pause)
        bytes[index].wait(nanoseconds: pause)
      }
      let index = Int.random(in: 0..<5, using: &random)
      let size = Bool.random(using: &random) ? 0 : Int.random(in: 1...2000, using: &random)
      if Int.random(in: 0..<50, using: &random) == 0 {
        // Changing a token preserves its usage.
        let quota = quotas[index]
        quotas[index] = try #require(Quota(quota.limits, of: quota.subject, before: quota))
      }
      let isTaken = (try? quotas[index].admit(bytes: size, readsMuch: false, at: now)) != nil
      let levels = [requests[index].level] + (size > 0 ? [bytes[index].level] : [])
      // Within rounding error of the threshold, either result is correct.
      if !levels.contains(where: { abs($0 - PlainBucket.one) < 1000 }) {
        #expect(isTaken == levels.allSatisfy { $0 >= PlainBucket.one })
      }
      if isTaken {
        passed += 1
        requests[index].level -= PlainBucket.one
        bytes[index].level -= size * PlainBucket.one
      }
    }
    #expect(passed > 100)
  }

  @Test func `a request succeeds after the wait that its rejection reports`() throws {
    let quota = try #require(Quota([.bytesPerSecond: 100], of: .token("t"), before: nil))
    try quota.admit(bytes: 1100, readsMuch: false, at: .zero)
    // The debt is 1,000 bytes, and a request needs at least one available byte.
    let refusal = #expect(throws: Quota.Refusal.self) {
      try quota.admit(bytes: 1, readsMuch: false, at: .zero)
    }
    #expect(refusal?.limit == .bytesPerSecond && refusal?.max == 100)
    let wait = try #require(refusal?.wait)
    #expect(abs((wait - .milliseconds(10_010)) / .seconds(1)) < 1e-6)
    #expect(throws: Quota.Refusal.self) {
      try quota.admit(bytes: 1, readsMuch: false, at: .seconds(10))
    }
    try quota.admit(bytes: 0, readsMuch: true, at: .zero)
    // A check before the body arrives consumes no quota.
    for _ in 0..<200 {
      try quota.admit(bytes: 1, readsMuch: false, isComing: true, at: .milliseconds(10_020))
    }
    try quota.admit(bytes: 1, readsMuch: false, at: .milliseconds(10_020))
  }

  @Test func `an out-of-order clock reading does not refill the bucket`() throws {
    let quota = try #require(Quota([.requestsPerSecond: 1], of: .token("t"), before: nil))
    try quota.admit(bytes: 0, readsMuch: false, at: .seconds(5))
    #expect(throws: Quota.Refusal.self) {
      try quota.admit(bytes: 0, readsMuch: false, at: .seconds(4))
    }
    #expect(throws: Quota.Refusal.self) {
      try quota.admit(bytes: 0, readsMuch: false, at: .milliseconds(5900))
    }
    try quota.admit(bytes: 0, readsMuch: false, at: .milliseconds(6001))
  }

  @Test func `live connections are counted up to their limit`() throws {
    let quota = try #require(Quota([.liveConnections: 2], of: .token("t"), before: nil))
    try quota.enter()
    try quota.enter()
    #expect(throws: Quota.Refusal.self) { try quota.enter() }
    quota.leave()
    try quota.enter()
  }

  @Test func `limits round-trip through a document and are omitted when empty`() throws {
    var token = StoredToken(
      name: "t", incarnation: 1, spec: TokenSpec(), createdAt: Timestamp(milliseconds: 0))
    #expect(!String(decoding: token.encoded, as: UTF8.self).contains("limits"))
    #expect(try StoredToken(name: "t", decoding: token.encoded) == token)
    token.spec.limits = [.streams: 3, .storedBytes: 1 << 40]
    #expect(try StoredToken(name: "t", decoding: token.encoded) == token)
    // A limit that only a later version knows is ignored.
    let text = String(decoding: token.encoded, as: UTF8.self)
      .replacing("\"streams\"", with: "\"dreams\"")
    token.spec.limits[.streams] = nil
    #expect(try StoredToken(name: "t", decoding: Array(text.utf8)) == token)
  }

  @Test func `overlapping scopes are reduced to disjoint prefixes and names`() throws {
    let scopes = try #require(
      Scopes(
        "streams:append:a.b streams:append:a* streams:append:a.* streams:append:c streams:read:*"))
    let names = scopes.names(.appendToStreams)
    #expect(names.prefixes == ["a"] && names.exactNames == ["c"])
    #expect(Scopes.everything.names(.manageStreams).prefixes == [""])
  }
}
