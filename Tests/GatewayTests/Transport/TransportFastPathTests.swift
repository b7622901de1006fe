// Compares the transport's fast paths for names, values, framing and dates with simple implementations.
import NIOCore
import Samples
import Testing
import Wire

@testable import Gateway
@testable import HTTPTransport

@Suite struct TransportFastPathTests {
  /// The header names that have constants, and a few that do not.
  private static let names = [
    "host", "accept", "expect", "user-agent", "connection", "request-id", "content-type",
    "producer-seq", "authorization", "last-event-id", "if-none-match", "cache-control",
    "content-length", "producer-epoch", "sec-fetch-site", "sec-fetch-mode", "sec-fetch-dest",
    "accept-encoding", "accept-language", "idempotency-key", "x-forwarded-for", "content-encoding",
    "transfer-encoding", "x-forwarded-proto", "x", "record-header-trace",
  ]

  @Test(arguments: seeds()) func `header names decode correctly with and without a constant`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    let token = (UInt8(0)...127).filter { FieldText.token.contains($0) }
    for name in Self.names {
      for _ in 0..<10 {
        var bytes = Array(name.utf8)
        for index in bytes.indices where random.oneIn(3) {
          bytes[index] = Character(Unicode.Scalar(bytes[index])).uppercased().utf8.first!
        }
        if random.oneIn(2) { bytes[random.below(bytes.count)] = random.element(of: token) }
        let expected = String(decoding: bytes, as: UTF8.self).lowercased()
        bytes.withUnsafeBytes { bytes in
          #expect(FieldText.name(bytes) == expected)
          #expect(FieldText.isWord(bytes, "content-type") == (expected == "content-type"))
        }
      }
    }
  }

  @Test(arguments: seeds()) func `the word-wise value check matches a byte-wise one`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    let common = ["application/json", "application/x-ndjson", "", "*/*", "text/event-stream"]
    for _ in 0..<300 {
      var bytes =
        Array(random.element(of: common).utf8) + Array("Zoë 水 ".utf8.prefix(random.below(9)))
      for _ in 0..<random.below(3) where !bytes.isEmpty {
        bytes[random.below(bytes.count)] = random.element(of: [
          0, 9, 31, 32, 65, 126, 127, 128, 255,
        ])
      }
      bytes.withUnsafeBytes { bytes in
        let isValid = bytes.allSatisfy { $0 == 9 || ($0 >= 32 && $0 != 127) }
        let check = FieldText.isValue(bytes)
        #expect(check.isValid == isValid)
        if isValid { #expect(check.isASCII == bytes.allSatisfy { $0 < 128 }) }
        #expect(FieldText.value(bytes) == String(decoding: bytes, as: UTF8.self))
      }
    }
  }

  @Test(arguments: seeds()) func `a body chunk consists of its size line, its payload and CRLF`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for _ in 0..<30 {
      let bytes = random.bytes(1 + random.below(random.element(of: [4, 20, 300, 5000])))
      let chunk = BodyChunk(bytesHint: random.below(400)) { $0.writeBytes(bytes) }
      var framed = chunk.chunked
      let head = framed.readString(length: 10) ?? ""
      #expect(head.hasSuffix("\r\n") && Int(head.prefix(8), radix: 16) == bytes.count)
      #expect(framed.readBytes(length: bytes.count) == bytes && String(buffer: framed) == "\r\n")
      #expect(chunk.bytes == ByteBuffer(bytes: bytes))
    }
  }

  @Test(arguments: seeds()) func `numbers and dates are formatted in their standard forms`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for _ in 0..<100 {
      let number = Int(random.anySize() >> 1)
      var buffer = ByteBuffer()
      buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: 20) { room in
        var writer = RawWriter(room)
        writer.write(decimal: number)
        return writer.count
      }
      #expect(String(buffer: buffer) == "\(number)")
      // From 1970 to 2099.
      let seconds = random.below(4_102_444_800)
      let date = DateText.text(secondsSince1970: seconds)
      #expect(date.utf8.count == 29 && DateText.parse(date) == seconds, "\(date)")
    }
  }
}
