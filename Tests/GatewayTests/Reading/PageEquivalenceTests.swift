// Checks that pages of any size contain the same bytes as one streamed response.
import NIOCore
import Samples
import Testing
import Wire

@testable import Gateway
@testable import GatewayRecords
@testable import HTTPTransport

@Suite struct PageEquivalenceTests {
  private static let ndjson = "application/x-ndjson"

  /// Appends batches that cover each code path of an append.
  private func fill(_ gateway: TestGateway, _ random: inout Random) async throws {
    let path = "/v1/streams/s/records"
    for _ in 0..<25 {
      let values = (0...random.below(4)).map { _ in random.value() }
      let response =
        switch random.below(4) {
        case 0: try await gateway.append(path, "application/json", values[0])
        case 1:
          try await gateway.append(
            path, "application/json", values[0], [("record-key", "k\(random.below(9))")])
        case 2: try await gateway.append(path, Self.ndjson, values.joined(separator: "\n"))
        default: try await gateway.append(path, Self.ndjson, values.map { "\($0) \n" }.joined())
        }
      #expect(response.status == 200, "\(response.text)")
    }
  }

  /// Reads pages up to the tail, with a random size and format for each.
  private func pages(
    _ gateway: TestGateway, _ path: String, _ random: inout Random
  ) async throws -> [String] {
    var records: [String] = []
    var cursor = ""
    while true {
      let limit = random.element(of: [
        "limit=1", "limit=2", "limit=7", "max_bytes=1", "max_bytes=900",
      ])
      let isPage = random.oneIn(2)
      let response = try await gateway.send(
        "GET", "\(path)?\(limit)\(cursor)", [("accept", isPage ? "application/json" : Self.ndjson)])
      try #require(response.status == 200, "\(response.text)")
      let next: String?
      let isUpToDate: Bool
      if isPage {
        // Avoid `JSONValue`, which cannot represent every number.
        let (found, cursor) = response.body.withUnsafeReadableBytes { body in
          (elements(of: "records", in: body), member("cursor", of: body))
        }
        records += found
        next = cursor.map { $0.withUnsafeBytes { JSONScanner.text(of: $0) } }
        isUpToDate = response.text.hasSuffix(",\"up_to_date\":true}")
      } else {
        records += response.text.split(separator: "\n").map(String.init)
        next = response.headers[ReadHeader.cursor]
        isUpToDate = response.headers[ReadHeader.upToDate] == "true"
      }
      cursor = "&cursor=" + (try #require(next))
      if isUpToDate { return records }
    }
  }

  private func member(_ name: String, of object: UnsafeRawBufferPointer) -> [UInt8]? {
    JSONScanner.locate(JSONPointer(tokens: [name]), in: object).map { Array(object[$0]) }
  }

  private func elements(of name: String, in object: UnsafeRawBufferPointer) -> [String] {
    var elements: [String] = []
    member(name, of: object)?.withUnsafeBytes { array in
      _ = JSONScanner.forEachElement(in: array) {
        elements.append(String(decoding: array[$0], as: UTF8.self))
        return true
      }
    }
    return elements
  }

  @Test(arguments: seeds(3))
  func `pages of any size contain the same records as a streamed response`(
    seed: UInt64
  ) async throws {
    try await TestGateway.with { gateway in
      var random = Random(seed: seed)
      let shards = 1 + random.below(3)
      try await gateway.makeStream("s", shards: shards)
      try await fill(gateway, &random)
      var all: [String] = []
      for shard in 0..<shards {
        let path = "/v1/streams/s/shards/\(shard)/records"
        let complete = try await gateway.send("GET", path, [("accept", Self.ndjson)])
        let lines = complete.text.split(separator: "\n").map(String.init)
        #expect(try await pages(gateway, path, &random) == lines)
        all += lines
        // A streamed response copies whole frames, while a page copies raw values individually.
        let raw = [("accept", "application/octet-stream;framing=newline")]
        let values = try await gateway.send("GET", path, raw)
        let page = try await gateway.send("GET", path + "?limit=10000", raw)
        #expect(values.body == page.body)
        #expect(values.text.split(separator: "\n").count == lines.count)
      }
      // Pages of a whole stream interleave the shards, but keep the order within each.
      let paged = try await pages(gateway, "/v1/streams/s/records", &random)
      let sorted = (0..<shards).flatMap { shard in
        paged.filter { $0.hasPrefix("{\"shard\":\(shard),") }
      }
      #expect(sorted == all)
    }
  }
}
