// Tests how a pipe's output is split into lines.
import NIOCore
import Testing

@testable import ConnectorRuntime
@testable import IO

@Test func `a chunk is iterated line by line`() {
  var lines: [String] = []
  Array("one\n\nthree\n".utf8).withUnsafeBytes { bytes in
    LineChunk(bytes).forEach { lines.append(String(decoding: $0, as: UTF8.self)) }
  }
  #expect(lines == ["one", "", "three"])
}

@Test(arguments: 1...12) func `lines are the same regardless of read boundaries`(pieceBytes: Int) {
  var cutter = LineSplitter(lineBytesMax: 5)
  var lines: [String] = []
  func emit(_ run: borrowing LineChunk) {
    run.forEach { lines.append(String(decoding: $0, as: UTF8.self)) }
  }
  var text = ByteBuffer(string: "one\n\nthree\n12345\nhalf")
  while text.readableBytes > 0 {
    guard let chunk = text.readSlice(length: min(pieceBytes, text.readableBytes)) else { break }
    let isCut = cutter.cut(chunk, emit)
    #expect(isCut)
  }
  cutter.end(emit)
  #expect(lines == ["one", "", "three", "12345", "half"])
}

@Test(arguments: 1...12) func `a line that is too long is detected`(pieceBytes: Int) {
  var cutter = LineSplitter(lineBytesMax: 5)
  var text = ByteBuffer(string: "one\n123456\n")
  var isCut = true
  while isCut, text.readableBytes > 0 {
    guard let chunk = text.readSlice(length: min(pieceBytes, text.readableBytes)) else { break }
    isCut = cutter.cut(chunk) { _ in }
  }
  #expect(!isCut)
}

@Test func `standard error lines are repaired, truncated and never empty`() {
  var cutter = ErrorLineSplitter()
  var lines: [String] = []
  cutter.cut(ByteBuffer(bytes: Array("a\r\n\nb".utf8) + [0xff])) { lines.append($0) }
  cutter.cut(ByteBuffer(string: "c\n" + String(repeating: "x", count: 70_000) + "\nend")) {
    lines.append($0)
  }
  cutter.end { lines.append($0) }
  #expect(lines.map(\.utf8.count) == [1, 5, ErrorLineSplitter.lineBytesMax, 3])
  #expect(lines.first == "a" && lines.last == "end" && lines[1] == "b\u{FFFD}c")
}
