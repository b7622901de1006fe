// Compares the fast line splitter and record parser with simple reference implementations.
import NIOCore
import Samples
import Testing
import Wire

@testable import ConnectorRuntime
@testable import IO

@Suite struct LineModelTests {
  /// Lines within one read are borrowed, and a line that spans two reads is copied.
  @Test(arguments: seeds()) func `any text in any chunks yields the same lines as a plain split`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for _ in 0..<30 {
      let letters = Array("ab\n\n\r".utf8)
      var text = (0..<random.below(80)).map { _ in random.element(of: letters) }
      var expected = text.split(separator: UInt8(ascii: "\n"), omittingEmptySubsequences: false)
        .map { Array($0) }
      // Text after the last LF is a line only if it is not empty.
      if expected.last == [] { expected.removeLast() }
      var cutter = LineSplitter(lineBytesMax: 80)
      var lines: [[UInt8]] = []
      func emit(_ run: borrowing LineChunk) { run.forEach { lines.append(Array($0)) } }
      while !text.isEmpty {
        let chunk = text.prefix(1 + random.below(20))
        text.removeFirst(chunk.count)
        let isCut = cutter.cut(ByteBuffer(bytes: chunk), emit)
        #expect(isCut)
      }
      cutter.end(emit)
      #expect(lines == expected)
    }
  }

  /// Generates the nearly identical lines that a source writes for one stream.
  private static let forms = [
    #"{"type":"RECORD","record":{"stream":STREAM,"data":DATA,"emitted_at":TIME}}"#,
    #"{"type":"RECORD","record":{"emitted_at":TIME,"data":DATA,"stream":STREAM}}"#,
    #"{"type": "RECORD", "record": {"namespace":"n", "stream": STREAM, "data": DATA}}"#,
    #"{"record":{"data":DATA,"stream":STREAM,"emitted_at":TIME,"data":DATA},"type":"RECORD"}"#,
    #"{"type":"RECORD","record":{"stream":STREAM,"data":DATA,"emitted_at":"TIME"}}"#,
  ]

  private func line(_ random: inout Random) -> String {
    var line = random.element(of: Self.forms)
    for (name, text) in [
      ("STREAM", random.element(of: [#""u""#, #""v""#, #""\u0075""#])),
      ("TIME", "\(1 + random.below(1000))"), ("DATA", random.json()), ("DATA", random.json()),
    ] {
      if let place = line.firstRange(of: name) { line.replaceSubrange(place, with: text) }
    }
    guard random.oneIn(5) else { return line }
    var bytes = Array(line.utf8)
    let spice = Array(#"{}[]",: x5"#.utf8)
    switch random.below(3) {
    case 0: bytes[random.below(bytes.count)] = random.element(of: spice)
    case 1: bytes.insert(random.element(of: spice), at: random.below(bytes.count))
    default: bytes.removeLast()
    }
    return String(decoding: bytes, as: UTF8.self)
  }

  /// Returns the stream and data of a record, or nil for any other line.
  private func record(
    _ line: String, _ read: (UnsafeRawBufferPointer) -> ConnectorLine
  ) -> [String]? {
    ByteBuffer(string: line).withUnsafeReadableBytes { bytes in
      guard case .record(let record) = read(bytes) else { return nil }
      return [
        record.stream.description, String(decoding: record.data, as: UTF8.self),
        "\(record.hasLineBreaks)",
      ]
    }
  }

  @Test(arguments: seeds())
  func `template parsing and field-by-field parsing yield the same record`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    var templates = RecordTemplates()
    var records = 0
    for _ in 0..<150 {
      let line = line(&random)
      let expected = record(line, ConnectorLine.read)
      #expect(record(line) { templates.read($0) } == expected, "\(line)")
      if expected != nil { records += 1 }
    }
    #expect(records > 75)
  }
}
