// Parses records quickly by exploiting that a stream's lines differ only in their data and timestamp.
//
// The first line of a stream is parsed field by field, and the bytes around its data are kept as a template. A later
// line that matches the template needs only one validating scan of its data, which is a third of the work.
import Glibc
import Wire

struct RecordTemplates {
  private struct Template {
    var stream: StreamName
    var head: Surroundings
    var tail: Surroundings
  }
  /// Lines of any further streams are parsed field by field.
  private static let templatesMax = 64

  private var templates: [Template] = []
  private var last = 0

  /// Returns the same result as `ConnectorLine.read`, but faster for a record that matches a template.
  mutating func read(_ line: UnsafeRawBufferPointer) -> ConnectorLine {
    if last < templates.count, let record = Self.match(line, templates[last]) {
      return .record(record)
    }
    for index in templates.indices where index != last {
      guard let record = Self.match(line, templates[index]) else { continue }
      last = index
      return .record(record)
    }
    let read = ConnectorLine.read(line)
    if case .record(let record) = read, !record.hasLineBreaks { learn(record, line) }
    return read
  }

  private static func match(_ line: UnsafeRawBufferPointer, _ template: Template) -> RecordLine? {
    guard let start = template.head.end(in: line, from: 0), start < line.count,
      let data = try? JSONScanner.leadingValue(UnsafeRawBufferPointer(rebasing: line[start...]))
    else { return nil }
    let end = start + data.range.upperBound
    guard template.tail.end(in: line, from: end) == line.count else { return nil }
    return RecordLine(
      stream: template.stream, data: UnsafeRawBufferPointer(rebasing: line[start..<end]),
      emittedAt: nil, hasLineBreaks: data.hasLineBreaks)
  }

  private mutating func learn(_ record: RecordLine, _ line: UnsafeRawBufferPointer) {
    guard templates.count < Self.templatesMax, let base = line.baseAddress,
      let dataBase = record.data.baseAddress
    else { return }
    let dataStart = dataBase - base
    let dataEnd = dataStart + record.data.count
    var time: Range<Int>?
    if let emittedAt = record.emittedAt, emittedAt.allSatisfy(Surroundings.isDigit),
      let timeBase = emittedAt.baseAddress
    {
      time = (timeBase - base)..<(timeBase - base + emittedAt.count)
    }
    last = templates.count
    templates.append(
      Template(
        stream: record.stream, head: Surroundings(line, 0..<dataStart, time: time),
        tail: Surroundings(line, dataEnd..<line.count, time: time)))
  }
}

/// Bytes that are identical in every line, except for the digits of one number.
private struct Surroundings {
  private var before: [UInt8]
  /// The bytes after the number, or nil if there is no number.
  private var after: [UInt8]?

  init(_ line: UnsafeRawBufferPointer, _ range: Range<Int>, time: Range<Int>?) {
    guard let time, range.contains(time.lowerBound) else {
      before = Array(line[range])
      return
    }
    before = Array(line[range.lowerBound..<time.lowerBound])
    after = Array(line[time.upperBound..<range.upperBound])
  }

  static func isDigit(_ byte: UInt8) -> Bool { byte &- UInt8(ascii: "0") <= 9 }

  /// Returns the end of the match if the bytes occur at `start`.
  func end(in line: UnsafeRawBufferPointer, from start: Int) -> Int? {
    guard Self.occurs(before, at: start, in: line) else { return nil }
    var position = start + before.count
    guard let after else { return position }
    let number = position
    while position < line.count, Self.isDigit(line[position]) { position += 1 }
    guard position > number, Self.occurs(after, at: position, in: line) else { return nil }
    return position + after.count
  }

  private static func occurs(
    _ bytes: [UInt8], at position: Int, in line: UnsafeRawBufferPointer
  ) -> Bool {
    guard position + bytes.count <= line.count, let base = line.baseAddress else { return false }
    return bytes.withUnsafeBytes {
      $0.baseAddress.map { memcmp(base + position, $0, bytes.count) == 0 } ?? true
    }
  }
}
