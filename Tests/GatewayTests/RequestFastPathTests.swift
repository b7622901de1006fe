// Checks that the fast paths for unescaped request text match the paths that decode escapes.
import NIOCore
import Samples
import Testing
import Wire

@testable import Gateway
@testable import GatewayRecords

@Suite struct RequestFastPathTests {
  /// Returns the text with none, some or all of its bytes percent-encoded.
  private func encoded(_ text: String, _ random: inout Random) -> String {
    let share = random.element(of: [0, 1, 4])
    if share == 0 { return text }
    let plain = Set("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~".utf8)
    return text.utf8.map { byte in
      if plain.contains(byte), !random.oneIn(share) {
        return String(decoding: [byte], as: UTF8.self)
      }
      let digits = (byte < 16 ? "0" : "") + String(byte, radix: 16, uppercase: random.oneIn(2))
      return "%" + digits
    }.joined()
  }

  @Test(arguments: seeds()) func `unescaped text decodes like percent-encoded text`(seed: UInt64) {
    var random = Random(seed: seed)
    for _ in 0..<60 {
      let text = String(random.jsonString().dropFirst().dropLast())
      for plusIsSpace in [false, true] {
        let raw = encoded(text, &random)
        #expect(PercentCoding.decoded(raw, plusIsSpace: plusIsSpace) == text, "\(raw)")
      }
    }
  }

  @Test(arguments: seeds(2)) func `a stream is found however its name is encoded`(
    seed: UInt64
  ) async throws {
    try await TestGateway.with { gateway in
      var random = Random(seed: seed)
      for number in 0..<5 {
        let name = "Orders-\(number)." + String(repeating: "x", count: random.below(240))
        try await gateway.makeStream(name)
        for _ in 0..<5 {
          let path = "/v1/streams/" + encoded(name, &random)
          let response = try await gateway.send("GET", path)
          #expect(response.status == 200 && response.json["name"]?.asString == name, "\(path)")
        }
      }
    }
  }

  @Test(arguments: seeds()) func `ack IDs are parsed identically with and without escapes`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    let salt = random.next()
    let ids = (0..<50).map { _ in
      AckID(
        track: UInt32(random.below(9)), offset: Offset(random.anySize()), lease: random.anySize(),
        epoch: UInt32(random.below(1 << 20)))
    }
    let strings = ids.map { id in
      let letters = id.encoded(salt: salt).utf8.map { byte in
        random.oneIn(40)
          ? "\\u00" + String(byte, radix: 16) : String(decoding: [byte], as: UTF8.self)
      }
      return "\"\(letters.joined())\""
    }
    let body = ByteBuffer(string: "{\"ack\":[\(strings.joined(separator: ","))]}")
    let settlement = try body.withUnsafeReadableBytes {
      try SettlementParser.read($0, salt: salt, entriesMax: 50)
    }
    #expect(settlement.ack == ids)
  }
}
