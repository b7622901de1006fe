// Tests the repair of invalid JSON, and the reassembly of messages.
import NIOCore
import Samples
import Testing
import Wire

@testable import ConnectorRuntime
@testable import IO

private func repaired(_ bytes: [UInt8]) -> String? {
  bytes.withUnsafeBytes { try? JSONRepair.repaired($0) }.map { String(buffer: $0) }
}

@Suite struct `JSON repair` {
  @Test(arguments: [
    (#"{"a":NaN,"b":-Infinity,"c":[Infinity]}"#, #"{"a":null,"b":null,"c":[null]}"#),
    (#"{"a":"NaN \" NaN"}"#, #"{"a":"NaN \" NaN"}"#),
    (#"{"a":"cut \ud83d"}"#, #"{"a":"cut \ufffd"}"#),
    (#"{"a":"\ude00 \ud83d\ude00 \ud83d\u0041"}"#, #"{"a":"\ufffd \ud83d\ude00 \ufffd\u0041"}"#),
    ("{\"a\":\"tab\there\u{1}\"}", #"{"a":"tab\u0009here\u0001"}"#),
  ])
  func `invalid values become the closest valid JSON`(loose: String, strict: String) {
    #expect(repaired(Array(loose.utf8)) == strict)
  }

  @Test func `bytes of other encodings become characters`() {
    let latin = Array("{\"a\":\"J".utf8) + [0xFC] + Array("rgen Zoë\"}".utf8)
    #expect(repaired(latin) == "{\"a\":\"Jürgen Zoë\"}")
    let half = Array("{\"a\":\"".utf8) + [0xED, 0xA0, 0xBD] + Array("\"}".utf8)
    #expect(repaired(half) == #"{"a":"\ufffd"}"#)
  }

  @Test(arguments: [
    "{\"a\":", "{\"a\":nan}", "{'a':1}", "{\"a\":\"\\x\"}", "{\"a\":\"\\ud8", "\"\\",
  ])
  func `text that cannot be repaired is rejected`(text: String) {
    #expect(repaired(Array(text.utf8)) == nil)
  }

  @Test(arguments: seeds()) func `valid JSON is unchanged, and random input is handled safely`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for _ in 0..<200 {
      let value = random.value()
      #expect(repaired(Array(value.utf8)) == value)
      var bytes = Array(value.utf8)
      for _ in 0...random.below(3) where !bytes.isEmpty {
        bytes[random.below(bytes.count)] = UInt8(random.below(256))
      }
      // Repairing is idempotent.
      if let text = repaired(bytes) { #expect(repaired(Array(text.utf8)) == text) }
    }
  }

  @Test func `a record is distinguished from a log line that quotes one`() {
    func isRecordOrState(_ text: String) -> Bool {
      Array(text.utf8).withUnsafeBytes { JSONRepair.isRecordOrState($0) }
    }
    #expect(isRecordOrState(#"{"type": "RECORD", "record": NaN"#))
    #expect(isRecordOrState("{\n\"state\": 1,\n\"type\" :\"STATE\"}"))
    #expect(!isRecordOrState(#"{"kind":"RECORD"}"#) && !isRecordOrState(#""RECORD""#))
    #expect(!isRecordOrState(#"{"type":"LOG","log":{"message":"a \"RECORD\" of NaN"}"#))
    #expect(!isRecordOrState("RECORD") && !isRecordOrState("") && !isRecordOrState("{"))
  }
}

/// Returns each record's data, each state and `-` for each log line, followed by the reason for any lost message.
private func reported(_ text: [UInt8], isUnterminated: Bool = false) -> [String] {
  var output = SourceOutput()
  var reported: [String] = []
  func emit(_ read: ConnectorLine, _ line: UnsafeRawBufferPointer) {
    switch read {
    case .record(let record): reported.append(String(decoding: record.data, as: UTF8.self))
    case .state(let state): reported.append("state " + String(decoding: state.value, as: UTF8.self))
    case .message(let type, _): reported.append(type)
    case .other: reported.append("-")
    }
  }
  do throws(LostMessage) {
    for line in text.split(separator: UInt8(ascii: "\n"), omittingEmptySubsequences: false) {
      try ByteBuffer(bytes: line).withUnsafeReadableBytes { bytes throws(LostMessage) in
        try output.read(bytes, emit)
      }
    }
    try output.end(isUnterminated: isUnterminated, emit)
  } catch {
    reported.append("lost \(error.line)")
  }
  return reported
}

private func record(_ data: String) -> String {
  #"{"type":"RECORD","record":{"stream":"s","emitted_at":1,"data":"# + data + "}}"
}
private let state = #"{"type":"STATE","state":{"data":{"n":1}}}"#
private let reportedState = #"state {"n":1}"#

@Suite struct `Message reassembly` {
  @Test(arguments: [
    (record("{\"t\":\"a\nb\n\"}"), [#"{"t":"a\u000ab\u000a"}"#]),
    ("\u{FEFF}" + record("1"), ["1"]),
    ("INFO " + record("1"), ["1"]),
    ("INFO " + record("NaN"), ["null"]),
    ("2026-01-01 [main] {x} " + record("{\"t\":\"a\nb\"}"), [#"{"t":"a\u000ab"}"#]),
    (
      "{\n \"type\": \"RECORD\",\n \"record\": {\n\"stream\": \"s\", \"data\": [\n1\n]\n}\n}",
      ["[ 1 ]"]
    ),
    (
      #"{"type":"STATE","state":{"data":{"n":NaN,"t":"\ud83d"}}}"#,
      [#"state {"n":null,"t":"\ufffd"}"#]
    ),
  ])
  func `recoverable messages are accepted`(text: String, wanted: [String]) {
    #expect(
      reported(Array("\(record("0"))\n\(text)\n\(state)".utf8)) == ["0"] + wanted + [reportedState])
  }

  @Test(arguments: [
    #"{"type":"RECORD","record":{"stream":"s","data":{"t":"abc}}}"#, record("{\"t\":1,}"),
    #"{"type":"STATE","state":{"data":"#, record("1") + record("2"), #"INFO {"type":"RECORD","rec"#,
  ])
  func `an unparsable message is reported as lost, and nothing after it is accepted`(text: String) {
    #expect(reported(Array("0\n\(text)\n\(state)".utf8)) == ["-", "-", "lost 2"])
  }

  @Test func `UTF-16 is reported`() {
    let wide: [UInt8] = record("1").utf8.flatMap { [$0, 0] as [UInt8] }
    #expect(reported(wide + Array("\n\(state)".utf8)) == ["-", "lost 1"])
  }

  @Test(arguments: [
    "{", "{ 'type': \"it", "Starting {", "{\n\"a\": 1\n}",
    #"sent {"type":"RECORD","record":1} to you"#,
    #"{"type":"LOG","log":{"message":"a \"RECORD\" of"#, "INFO {\"a\": \"RECORD\"}",
  ])
  func `log lines remain log lines`(text: String) {
    let lines = text.utf8.split(separator: UInt8(ascii: "\n")).map { _ in "-" }
    #expect(reported(Array("\(text)\n\(state)".utf8)) == lines + [reportedState])
    #expect(reported(Array(text.utf8)) == lines)
  }

  @Test func `a truncated last line is not an error`() {
    let half = Array((state + "\n" + #"{"type":"RECORD","#).utf8)
    #expect(reported(half, isUnterminated: true) == [reportedState, "-"])
    #expect(reported(half) == [reportedState, "-", "lost 2"])
  }

  @Test(arguments: seeds()) func `no corruption of a record lets a later state through`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for _ in 0..<200 {
      var bytes = Array(record(#"{"id":1,"t":"a b"}"#).utf8)
      // Keep the type intact, because it is what identifies the line as a record.
      for _ in 0...random.below(3) {
        bytes[17 + random.below(bytes.count - 17)] = UInt8(random.below(256))
      }
      let found = reported(bytes + Array("\n\(state)".utf8))
      let isKept = found.contains { $0 != "-" && $0 != reportedState }
      // Valid JSON that is not a message contains no record.
      #expect(isKept || repaired(bytes) != nil, "\(String(decoding: bytes, as: UTF8.self))")
    }
  }
}
