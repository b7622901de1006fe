// Tests that records and states are preserved byte for byte, and that invalid lines are skipped.
import NIOCore
import Testing
import Wire

@testable import ConnectorRuntime
@testable import IO

struct ConnectorLineTests {
  /// Returns the stream and data of a record.
  private func record(
    _ line: String, _ read: (UnsafeRawBufferPointer) -> ConnectorLine = ConnectorLine.read
  ) -> [String]? {
    ByteBuffer(string: line).withUnsafeReadableBytes { bytes in
      guard case .record(let record) = read(bytes) else { return nil }
      return [record.stream.description, String(decoding: record.data, as: UTF8.self)]
    }
  }

  @Test func `a record's data is kept byte for byte`() {
    let data = #"{"a" : 9223372036854775808, "b":5e-324,"c":"\u00e9é"}"#
    #expect(
      record(#"{"type":"RECORD","record":{"stream":"users","data":"# + data + #","emitted_at":1}}"#)
        == ["users", data])
    #expect(
      record(
        #"{ "record": {"data": 5, "namespace": "n", "stream": "s"}, "type": "RECORD", "x": 1 }"#)
        == ["n.s", "5"])
  }

  @Test(arguments: [
    "", "hello", "{}", "[1]", #"{"type":"RECORD"}"#, #"{"type":"RECORD","record":{"stream":"a"}}"#,
    #"{"type":"RECORD","record":{"stream":"a","data":{]}}"#, #"{"type":5}"#,
    #"{"type":"STATE","state":{"type":"STREAM"}}"#, #"{"type":"STATE","state":{"type":"NEW"}}"#,
  ]) func `a line that is not a message is skipped`(line: String) {
    ByteBuffer(string: line).withUnsafeReadableBytes { bytes in
      guard case .other = ConnectorLine.read(bytes) else {
        Issue.record("\(line) was taken for a message")
        return
      }
    }
  }

  @Test func `lines that match a template parse like any other line`() {
    let lines = [
      #"{"type":"RECORD","record":{"stream":"u","data":{"t":"}}"},"emitted_at":1700000000000}}"#,
      #"{"type":"RECORD","record":{"stream":"u","data":{"id":22},"emitted_at":1700000000001}}"#,
      #"{"type":"RECORD","record":{"stream":"v","data":{"id":3},"emitted_at":1700000000001}}"#,
      #"{"type":"RECORD","record":{"stream":"u","data":7,"emitted_at":99}}"#,
      #"{"type":"RECORD","record":{"stream":"u","data":7,"emitted_at":99}} "#,
      #"{"type":"RECORD","record":{"stream":"u","data":7,"emitted_at":99},"type":"STATE"}"#,
      #"{"type":"RECORD","record":{"stream":"u","data":[1,2}],"emitted_at":99}}"#,
      #"{"type":"RECORD","record":{"stream":"u","data":{},"emitted_at":}}"#,
      #"{"type":"RECORD","record":{"emitted_at":5,"stream":"w1","data":[]}}"#,
      #"{"type":"RECORD","record":{"emitted_at":66,"stream":"w1","data":["x"]}}"#,
      #"{"type":"RECORD","record":{"emitted_at":66,"stream":"w2","data":["x"]}}"#,
    ]
    var templates = RecordTemplates()
    for line in lines + lines {
      #expect(record(line) { templates.read($0) } == record(line), "\(line)")
    }
  }

  @Test func `the last state of each stream is returned unchanged`() throws {
    func state(_ text: String) -> String { #"{"type":"STATE","state":"# + text + "}" }
    func stream(_ name: String, _ at: String) -> String {
      #"{"type":"STREAM","stream":{"stream_descriptor":{"name":""# + name
        + #""},"stream_state":{"at":"# + at + "}}}"
    }
    var states = SourceStates()
    for text in [stream("a", "1e400"), stream("b", "1"), stream("a", "18446744073709551616")] {
      ByteBuffer(string: state(text)).withUnsafeReadableBytes { bytes in
        guard case .state(let state) = ConnectorLine.read(bytes) else {
          Issue.record("\(text) is a state")
          return
        }
        states.apply(state)
      }
    }
    let expected = "[" + stream("a", "18446744073709551616") + "," + stream("b", "1") + "]"
    #expect(String(buffer: states.document) == expected)
    let back = states.array.withUnsafeReadableBytes { SourceStates(array: $0) }
    #expect(back == states)
  }

  @Test func `a legacy state is returned without a wrapper`() {
    var states = SourceStates()
    ByteBuffer(string: #"{"type":"STATE","state":{"data":{"at":5}}}"#).withUnsafeReadableBytes {
      if case .state(let state) = ConnectorLine.read($0) { states.apply(state) }
    }
    #expect(String(buffer: states.document) == #"{"at":5}"#)
    #expect(states.array.withUnsafeReadableBytes { SourceStates(array: $0) } == states)
  }

  @Test func `a state that is too deep for a checkpoint is detected immediately`() {
    func canBeKept(depth: Int) -> Bool? {
      let nested = String(repeating: "[", count: depth) + String(repeating: "]", count: depth)
      let line = #"{"type":"STATE","state":{"type":"GLOBAL","global":"# + nested + "}}"
      return ByteBuffer(string: line).withUnsafeReadableBytes { bytes in
        guard case .state(let state) = ConnectorLine.read(bytes) else { return nil }
        return SourceStates.canBeKept(state)
      }
    }
    #expect(canBeKept(depth: 509) == true)
    #expect(canBeKept(depth: 510) == false)
    #expect(canBeKept(depth: 511) == nil, "the line itself cannot be read")
  }
}

struct RecordKeyTests {
  private func key(_ members: [String], _ data: String) -> String? {
    ByteBuffer(string: data).withUnsafeReadableBytes { bytes in
      RecordKey.text(of: members.compactMap { JSONPointer($0) }, in: bytes)
        .map { String(decoding: $0, as: UTF8.self) }
    }
  }

  @Test func `a record's key is its primary key`() {
    #expect(key(["/id"], #"{"id":7}"#) == "7")
    #expect(key(["/id"], #"{"id":"a\nb"}"#) == "a\nb")
    #expect(key(["/a/b", "/c"], #"{"c":"x","a":{"b":1}}"#) == #"[1,"x"]"#)
    #expect(key(["/id"], #"{"id":null}"#) == nil)
    #expect(key(["/id"], "{}") == nil)
  }
}
