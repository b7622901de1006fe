// Tests compatibility with the peer messages of the previous release, which a cluster exchanges during an upgrade.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import EngineServices
@testable import Storage

/// Each message must also re-encode to the same bytes, because nodes of the previous release have to read it.
@Suite struct MessageCompatibilityTests {
  /// Decodes hexadecimal digits and ignores whitespace.
  private func message(_ digits: String) throws -> ByteBuffer {
    let digits = digits.filter { !$0.isWhitespace }
    var bytes: [UInt8] = []
    var rest = digits[...]
    while !rest.isEmpty {
      bytes.append(try #require(UInt8(rest.prefix(2), radix: 16)))
      rest = rest.dropFirst(2)
    }
    return ByteBuffer(bytes: bytes)
  }

  @Test(arguments: [
    (
      "append with an expected tail",
      """
      01039775 01 0101 00 4d5246315200000051989987eca5905e0300000000000000000000000000000000000000
      0000000000000000000000000100000009000000000000010000000000000000000000007b226e223a20327d0a08
      """
    ),
    (
      "append from a producer",
      """
      01039775 01 00 01 4d52463177000000c4e7a97e540fd583030000000000000000000000000000000000000000
      0000000000000000000000010000000900000025000003000000000000000000000000
      3c96a6c7fbc573d4468d198c5a4dd8f5010000000000000000000000000000000474696c6c7b226e223a20337d0a08
      """
    ),
    ("trim", "01039775 02 02"), ("read", "01039775 03 00 f4ff3f"),
    ("find a time", "01039775 04 80d0eab6b733"), ("remembered keys", "01039775 06 01 00"),
    (
      "claim a key",
      "01069775 07 076f726465722d30 cad4eba4fbf7bee8ff01 f99d98fcc3e8dc869101 818080808060"
    ),
    (
      "settle a key",
      "01069775 08 076f726465722d30 cad4eba4fbf7bee8ff01 f99d98fcc3e8dc869101 00 818080808060"
    ),
    ("status", "01039775 09"), ("follow", "0103000a 06"),
    ("status of several shards", "0103f403 0b 020306"),
  ]) func `a request decodes and re-encodes to the same bytes`(
    name: String, digits: String
  ) throws {
    let asked = try message(digits)
    let (shard, time, call) = try PeerCall.read(asked)
    let again = call.message(of: shard, within: time)
    #expect(again == asked)
  }

  private func expectSame<Value>(
    _ digits: String, _ read: (inout PeerReader) throws(PeerDecodingError) -> Value,
    _ write: (inout ByteBuffer, Value) -> Void
  ) throws {
    let answer = try message(digits)
    var again = PeerResponse.elsewhere()
    switch try PeerResponse.read(answer, read) {
    case .some(.success(let value)): again = PeerResponse.done { write(&$0, value) }
    case .some(.failure(let error)): again = PeerResponse.failed(error)
    case nil: break
    }
    #expect(again == answer)
  }

  @Test func `a response decodes and re-encodes to the same bytes`() throws {
    // The responses are offsets, a duplicate, a moved tail, a sequence gap and a redirect to another owner.
    for digits in ["00 0102 00", "00 0203 01", "01 01 02", "01 04 01", "02"] {
      try expectSame(
        digits, { reader throws(PeerDecodingError) in try Appended(&reader) },
        { $1.write(into: &$0) })
    }
    try expectSame(
      "00 02 06 d904 01", { reader throws(PeerDecodingError) in try ShardStatus(&reader) },
      { $1.write(into: &$0) })
    try expectSame(
      "00 02 01 00 06 d904 01 01 00 00 00 01 00 01",
      { reader throws(PeerDecodingError) in try ShardStatus.readOpen(&reader) },
      { ShardStatus.writeOpen($1, into: &$0) })
    try expectSame(
      "00 01 076f726465722d30 cad4eba4fbf7bee8ff01 f99d98fcc3e8dc869101 0304 d4b3c5c6a934",
      { reader throws(PeerDecodingError) in try KeyPage(&reader) }, { $1.write(into: &$0) })
    let record = """
      4d52463155000000c4a84df98f2f98340300000000000000060000000000000001000000000000008f5bd198a201
      00000100 00000c000000000000010000000000000000000000007b226c697665223a20317d0a0b
      """
    // The responses are records, and a trim up to offset 2.
    for digits in ["00 00" + record, "00 02 02"] {
      try expectSame(
        digits, { reader throws(PeerDecodingError) in try ReadOutcome(&reader) },
        { $1.write(into: &$0) })
    }
    let followed = try message("00" + record)
    #expect(try FeedEvent(followed).message == followed)
    let load = try message("a50f 01 03 a50f")
    #expect(try NodeLoad(load).message == load)
    #expect(NodeLoad.isRequest(try message("64")))
  }
}
