// Tests appending and reading without the native handlers, in the way that another protocol would.
import Engine
import NIOCore
import Testing
import Wire

@testable import EngineCore
@testable import Gateway
@testable import GatewayRecords
@testable import HTTPTransport

struct OtherProtocolTests {
  /// Appends one record for each key under one idempotency key. The response is the number of duplicate frames.
  private func append(_ keys: [String], digest: UInt64, to gateway: TestGateway) async throws
    -> TestResponse
  {
    let stream = try #require(gateway.engine.stream(named: "s"))
    return try await gateway.send { request throws(Problem) in
      let appender = try Appender(request, to: stream, shard: nil)
      let extras = FrameExtras(
        idempotencyKey: "delivery-1", digest: BodyDigest(high: 0, low: digest))
      let batch = try appender.target(advancesRotation: false).batch(extras: extras, bytesHint: 64)
      {
        partitioner throws(Problem) in
        for key in keys {
          var parts = RecordParts(request.limits)
          parts.setKey(key.utf8)
          try ByteBuffer(string: "\"\(key)\"").withUnsafeReadableBytes { value throws(Problem) in
            try partitioner.add(value, parts)
          }
        }
      }
      try appender.append(batch) { request, result in
        switch result {
        case .failure(let problem): request.fail(problem)
        case .success(.shard): request.respond(["shards": 1])
        case .success(.shards(let shards)):
          request.respond([
            "shards": .int(shards.count),
            "duplicates": .int(shards.count { $0.appended.isDuplicate }),
          ])
        }
      }
    }
  }

  @Test func `an appender partitions and deduplicates, and a page reader filters`() async throws {
    try await TestGateway.with { gateway in
      try await gateway.makeStream("s", shards: 2)
      let keys = (0..<20).map { "k\($0)" }
      #expect(
        try await append(keys, digest: 1, to: gateway).json == ["shards": 2, "duplicates": 0])
      #expect(
        try await append(keys, digest: 1, to: gateway).json == ["shards": 2, "duplicates": 2])
      #expect(try await append(keys, digest: 2, to: gateway).code == "idempotency_mismatch")

      let stream = try #require(gateway.engine.stream(named: "s"))
      let page = try await gateway.send { request throws(Problem) in
        var query = ReadQuery()
        query.filter = RecordFilter(key: Array("k7".utf8))
        ReadPlan.resolve(query, try ReadTarget(stream, nil, query), on: request.loop.tails) {
          result in
          guard case .success(let plan) = result else {
            return request.respond(500, Headers(), nil)
          }
          PageReader(plan, for: request) { $0.respond(200, Headers(), try? $1.get().body.first) }
            .start()
        }
      }
      #expect(page.json["records"]?.asArray?.map { $0["value"] } == ["k7"])
    }
  }

  @Test func `a filter disables the shortcuts that would ignore it`() {
    func eTagInput(_ filter: RecordFilter) -> String {
      var buffer = ByteBuffer()
      filter.writeETagInput(into: &buffer)
      return String(buffer: buffer)
    }
    #expect(RecordFilter.everything.allowsSharedEncoding)
    let keyed = RecordFilter(key: Array("a".utf8))
    #expect(!keyed.allowsFrameCopy && !keyed.allowsSharedEncoding && eTagInput(keyed) == "a")
    for bounded in [RecordFilter(remaining: 1), RecordFilter(until: .offset(Offset(3)))] {
      #expect(bounded.allowsFrameCopy && !bounded.allowsSharedEncoding && eTagInput(bounded) == "")
    }
  }
}
