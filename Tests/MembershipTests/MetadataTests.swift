// Tests member metadata and its encoding.
import Membership
import NIOCore
import Testing
import Wire

@Suite struct `Member metadata` {
  @Test func `sorts its pairs by name`() throws {
    let metadata = try Metadata(pairs: [("zone", "b"), ("gateway", "10.0.0.7:8420"), ("load", "")])
    #expect(metadata.pairs.map(\.name) == ["gateway", "load", "zone"])
    #expect(metadata["gateway"] == "10.0.0.7:8420")
    #expect(metadata["load"] == "")
    #expect(metadata["capacity"] == nil)
    #expect(try metadata == Metadata(pairs: metadata.pairs.reversed()))
    #expect(Metadata().isEmpty && Metadata().pairs.isEmpty)
  }

  @Test func `is written as a JSON object`() throws {
    var buffer = ByteBuffer()
    try Metadata(pairs: [("zone", "\"b\"\n"), ("a", "é")]).writeJSON(into: &buffer)
    Metadata().writeJSON(into: &buffer)
    #expect(String(buffer: buffer) == #"{"a":"é","zone":"\"b\"\n"}{}"#)
  }

  @Test func `rejects invalid names, duplicate names and more than 512 bytes`() throws {
    #expect(throws: MetadataError.invalidName("a b")) { try Metadata(pairs: [("a b", "")]) }
    #expect(throws: MetadataError.invalidName("")) { try Metadata(pairs: [("", "x")]) }
    #expect(throws: MetadataError.repeatedName("a")) {
      try Metadata(pairs: [("a", "1"), ("b", "2"), ("a", "1")])
    }
    // The overhead is one byte for the name's length, one for the name and two for the value's length.
    let full = String(repeating: "v", count: 508)
    #expect(try Metadata(pairs: [("a", full)]).encoded.count == 512)
    #expect(throws: MetadataError.tooLarge(bytes: 513, bytesMax: 512)) {
      try Metadata(pairs: [("a", full + "v")])
    }
  }

  @Test(arguments: UInt64(1)...40)
  func `decodes only from its canonical encoding`(seed: UInt64) throws {
    var random = Random(seed: seed)
    let names = (0..<random.below(12)).map { "n\($0)" }
    let metadata = try Metadata(
      pairs: names.map { ($0, String(repeating: "é", count: random.below(12))) })
    #expect(metadata.encoded.withUnsafeBytes { Metadata(encoded: $0) } == metadata)
    for _ in 0..<200 {
      var bytes = metadata.encoded
      for _ in 0...random.below(3) {
        switch random.below(3) {
        case 0 where !bytes.isEmpty:
          bytes[random.below(bytes.count)] = UInt8(truncatingIfNeeded: random.next())
        case 1 where !bytes.isEmpty: bytes.remove(at: random.below(bytes.count))
        default: bytes.insert(UInt8(random.below(256)), at: random.below(bytes.count + 1))
        }
      }
      // Every accepted encoding is canonical.
      guard let read = bytes.withUnsafeBytes({ Metadata(encoded: $0) }) else { continue }
      #expect(read.encoded == bytes)
      #expect(try Metadata(pairs: read.pairs).encoded == bytes)
    }
  }

  @Test(arguments: [
    [1], [1, 0x61], [1, 0x61, 1], [1, 0x61, 1, 0xff], [0, 0], [1, 0x20, 0],
    [1, 0x62, 0, 1, 0x61, 0],
    [1, 0x61, 0, 1, 0x61, 0], [0x81, 0, 0x61, 0], [1, 0x61, 0, 0],
  ])
  func `rejects truncated, unsorted, duplicate and non-UTF-8 input`(bytes: [UInt8]) {
    #expect(bytes.withUnsafeBytes { Metadata(encoded: $0) } == nil)
  }
}
