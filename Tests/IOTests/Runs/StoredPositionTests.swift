// Tests the stored forms of the positions of sinks and sources, which later versions must still read.
import NIOCore
import Testing
import Wire

@testable import ConnectorRuntime

@Suite struct StoredSinkPositionTests {
  private static let formerMembers = """
    "incarnation":"7","offsets":["3","0"],"runs_in_batches":false,"has_echoed":true,\
    "generation":2,"is_complete":false,"restarts":1
    """

  private func position(_ members: String) -> SinkPosition? {
    SinkPosition(ByteBuffer(string: "{\(members)}"))
  }

  @Test func `a position of the previous version is written back unchanged`() throws {
    let former = try #require(position(Self.formerMembers))
    #expect(former.stream?.offsets == [Offset(3), .zero] && former.generation == 2)
    #expect(former.confirmedMilliseconds == nil && !former.removesUnmatched)
    #expect(String(buffer: former.document) == "{\(Self.formerMembers)}")
  }

  @Test func `the state of the copy has a fixed stored form`() throws {
    var expected = try #require(position(Self.formerMembers))
    expected.missedAt = Timestamp(milliseconds: 1)
    expected.droppedAt = Timestamp(milliseconds: 2)
    expected.differences = [CopyDifference(.table, "truncated", at: Timestamp(milliseconds: 3))]
    expected.confirmedMilliseconds = 0
    expected.snapshotAt = Timestamp(milliseconds: 4)
    (expected.isReplacing, expected.removesUnmatched, expected.fingerprint) = (true, true, "ab")
    let members = """
      \(Self.formerMembers),"missed_at":1,"dropped_at":2,\
      "differences":[{"cause":"table","message":"truncated","at":3}],"confirmed_at":0,\
      "snapshot_at":4,"is_replacing":true,"removes_unmatched":true,"fingerprint":"ab"
      """
    #expect(position(members) == expected)
    #expect(String(buffer: expected.document) == "{\(members)}")
  }

  @Test func `an unknown cause is ignored, and a corrupt offset is rejected`() {
    let unknown = #","differences":[{"cause":"new","message":"","at":3}]"#
    #expect(position(Self.formerMembers + unknown)?.differences == [])
    #expect(position(Self.formerMembers.replacing(#""3""#, with: #""x""#)) == nil)
  }
}

@Suite struct SourceNotesTests {
  private static let users =
    #"{"type":"STREAM","stream":{"stream_descriptor":{"name":"users"},"stream_state":{"id":5}}}"#
  private static let notes = """
    {"type":"STREAM","stream":{"stream_descriptor":{"name":"_millrace"},"stream_state":{"mirrors":\
    {"7":{"start":["1"],"refresh":null},"10":{"start":["0"],"refresh":["4"]}},\
    "differences":[{"cause":"trimmed_keys","message":"trimmed","at":3}]}}}
    """

  private func parse(_ array: String) throws -> SourceStates {
    let states = Array(array.utf8).withUnsafeBytes { SourceStates(array: $0) }
    return try #require(states)
  }

  @Test(arguments: [(users, "[\(users)]"), (#"{"data":{"id":5}}"#, #"{"id":5}"#)])
  func `notes are stored before the states, and hidden from the source`(
    state: String, stateFile: String
  ) throws {
    var states = try parse("[\(state)]")
    #expect(String(buffer: states.array) == "[\(state)]")
    states.notes.mirrors[7] = .init(start: [Offset(1)], refresh: nil)
    states.notes.mirrors[10] = .init(start: [.zero], refresh: [Offset(4)])
    states.notes.differences = [
      CopyDifference(.trimmedKeys, "trimmed", at: Timestamp(milliseconds: 3))
    ]
    let stored = "[\(Self.notes),\(state)]"
    #expect(String(buffer: states.array) == stored)
    #expect(try parse(stored) == states)
    #expect(String(buffer: states.document) == stateFile)
  }

  @Test func `forgetting all states keeps the notes`() throws {
    func remainder(of array: String) -> String? {
      SourceStates.position(ByteBuffer(string: array), without: nil).map { String(buffer: $0) }
    }
    #expect(remainder(of: "[\(Self.users)]") == nil)
    #expect(remainder(of: "[\(Self.notes),\(Self.users)]") == "[\(Self.notes)]")
    #expect(try parse("[\(Self.notes)]").isEmpty)
  }
}
