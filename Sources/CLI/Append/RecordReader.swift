// Text to records: lines of JSON, arrays, lines of text. Each record becomes a line of JSON.
import ArgumentParser
import Glibc
import NIOCore
import Wire

enum InputFormat: String, CaseIterable, ExpressibleByArgument {
  case ndjson, json, csv, tsv, lines

  /// By a file's name, whether it is compressed or not.
  static func ofFile(_ path: String) -> InputFormat? {
    var name = path.lowercased()[...]
    if name.hasSuffix(".gz") { name = name.dropLast(3) }
    guard let dot = name.lastIndex(of: ".") else { return nil }
    switch name[name.index(after: dot)...] {
    case "ndjson", "jsonl", "jsonlines", "ldjson": return .ndjson
    case "csv": return .csv
    case "tsv", "tab": return .tsv
    default: return nil
    }
  }
}

enum Reading {
  case record
  /// The input has to be filled first.
  case wantsMore
  case ended
}

/// Reads one input; each has a reader of its own.
protocol RecordReader: AnyObject {
  /// The line on which the last record began.
  var line: Int { get }
  /// Reads what stands before the records.
  /// - Returns: false if the input has to be filled first.
  func prepare(_ text: InputText) throws(CommandError) -> Bool
  /// After `prepare`, and a leap to a place behind some record.
  func leap()
  /// Writes the next record, and a line break behind it.
  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> Reading
}

extension RecordReader {
  func prepare(_ text: InputText) throws(CommandError) -> Bool { true }
  func leap() {}

  /// What to say to a window that holds no whole record: that more is wanted, unless it is too much already.
  func wait(_ text: InputText, for what: String) throws(CommandError) -> Reading {
    guard text.window.count <= InputText.windowBytesMax else {
      throw text.fault(
        "\(what) exceeds the size limit of \(ByteCount.format(InputText.windowBytesMax))")
    }
    return .wantsMore
  }
}

extension UnsafeRawBufferPointer {
  /// The place of the first such byte from `start` on.
  @inline(__always)
  func place(of byte: UInt8, from start: Int = 0) -> Int? {
    guard let base = baseAddress, start < count,
      let found = memchr(base + start, CInt(byte), count - start)
    else { return nil }
    return UnsafeRawPointer(found) - base
  }

  func lineBreaks(in range: Range<Int>) -> Int {
    var count = 0
    var next = range.lowerBound
    while let found = place(of: 0x0a, from: next), found < range.upperBound {
      count += 1
      next = found + 1
    }
    return count
  }

  subscript(slice range: Range<Int>) -> UnsafeRawBufferPointer {
    UnsafeRawBufferPointer(rebasing: self[range])
  }

  /// Such as `007`.
  var isPaddedNumber: Bool {
    count > 1 && first == 0x30 && allSatisfy { (0x30...0x39).contains($0) }
  }

  var isBlank: Bool { allSatisfy { $0 == 0x20 || (0x09...0x0d).contains($0) } }

  /// Where the text stops being UTF-8.
  var damage: Int? {
    guard let base = baseAddress?.assumingMemoryBound(to: UInt8.self) else { return nil }
    var at = 0
    while at < count {
      while at + 8 <= count,
        loadUnaligned(fromByteOffset: at, as: UInt64.self) & 0x8080_8080_8080_8080 == 0
      { at += 8 }
      guard at < count else { return nil }
      if base[at] < 0x80 {
        at += 1
        continue
      }
      let length = UTF8Check.sequence(base + at, count - at)
      guard length > 0 else { return at }
      at += length
    }
    return nil
  }
}

extension InputText {
  /// The mark that Windows puts before text.
  func skipMark() { take(UTF8Check.markLength(window), lines: 0) }

  func notUTF8(_ byte: UInt8, line: Int) -> CommandError {
    let digits = String(byte, radix: 16, uppercase: true)
    return fault(
      "byte 0x\(digits) is not valid UTF-8", line: line,
      hint: "If the file was created on Windows, try --encoding windows-1252.")
  }
}

// MARK: - Which one

enum FormatGuess {
  /// What an input without a telling name holds; nil: more of it is needed.
  /// - Parameter isNamedLines: its name says that each line is a record.
  static func format(_ text: InputText, isNamedLines: Bool) throws(CommandError) -> InputFormat? {
    let window = text.window
    guard let first = window.firstIndex(where: { $0 > 0x20 }) else {
      return text.isEnded ? .ndjson : nil
    }
    let start = window[first...].starts(with: [0xef, 0xbb, 0xbf]) ? first + 3 : first
    let lineEnd = window.place(of: 0x0a, from: start)
    guard lineEnd != nil || text.isEnded || window.count > 1 << 20 else { return nil }
    let line = window[slice: start..<(lineEnd ?? window.count)]
    if isNamedLines {
      return line.count(where: { $0 > 0x20 }) == 1 && "{[".utf8.contains(line[0]) ? .json : .ndjson
    }
    guard !line.isBlank else { return .json }
    do throws(JSONFault) {
      _ = try JSONScanner.extent(line)
    } catch {
      if error.isCutShort || (error.follows && lineEnd == nil) { return .json }
      if line.first == UInt8(ascii: "{") || line.first == UInt8(ascii: "[") { return .ndjson }
      throw text.fault(
        "the input is not valid JSON",
        hint:
          "Use --format csv for CSV input, or --lines to append each line of text as one record.")
    }
    guard line.first == UInt8(ascii: "["), let lineEnd else {
      return line.first == UInt8(ascii: "[") ? .json : .ndjson
    }
    // One array is many records; a line each of them is a record each.
    if window[slice: lineEnd..<window.count].isBlank { return text.isEnded ? .json : nil }
    return .ndjson
  }
}

// MARK: - Readers

/// A JSON value a line.
final class LineValueReader: RecordReader {
  private(set) var line = 1
  /// Looked through already, and no line ends there.
  private var seen = 0

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> Reading {
    while true {
      let window = text.window
      guard !window.isEmpty else { return text.isEnded ? .ended : .wantsMore }
      let found = window.place(of: 0x0a, from: seen)
      guard found != nil || text.isEnded else {
        seen = window.count
        return try wait(text, for: "the line")
      }
      seen = 0
      let end = found ?? window.count
      let value = window[slice: 0..<end]
      line = text.line
      do throws(JSONFault) {
        let extent = try JSONScanner.extent(value)
        write(value[slice: extent.range], isBroken: extent.hasLineBreaks, into: &body)
      } catch {
        guard value.isBlank else {
          if let damage = value.damage { throw text.notUTF8(value[damage], line: line) }
          throw text.fault("invalid JSON: \(error)", line: line)
        }
        text.take(min(end + 1, window.count), lines: 1)
        continue
      }
      text.take(min(end + 1, window.count), lines: 1)
      return .record
    }
  }
}

/// Writes a checked value as one line.
@inline(__always)
private func write(_ value: UnsafeRawBufferPointer, isBroken: Bool, into body: inout ByteBuffer) {
  if isBroken { JSONScanner.writeFlattened(value, into: &body) } else { body.writeBytes(value) }
  body.writeInteger(UInt8(0x0a))
}

/// The elements of an array, or values one after another, however they are broken into lines.
final class ValueReader: RecordReader {
  private(set) var line = 1
  private var isArray = false
  private var isClosed = false
  private var wantsComma = false

  func prepare(_ text: InputText) throws(CommandError) -> Bool {
    skipSpace(text)
    guard let first = text.window.first else { return text.isEnded }
    isArray = first == UInt8(ascii: "[")
    if isArray { text.take(1, lines: 0) }
    return true
  }

  func leap() { wantsComma = isArray }

  private func skipSpace(_ text: InputText) {
    let window = text.window
    let space = window.firstIndex { $0 != 0x20 && !(0x09...0x0d).contains($0) } ?? window.count
    text.take(space, lines: window.lineBreaks(in: 0..<space))
  }

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> Reading {
    while true {
      skipSpace(text)
      let window = text.window
      guard let first = window.first else {
        guard text.isEnded else { return .wantsMore }
        if isArray, !isClosed {
          throw text.fault("the JSON array has no closing bracket; the input may be truncated")
        }
        return .ended
      }
      if isClosed {
        throw text.fault(
          "unexpected data after the end of the JSON array",
          hint: "If each line is one record, use --format ndjson.")
      }
      if isArray, first == UInt8(ascii: "]") {
        isClosed = true
        text.take(1, lines: 0)
        continue
      }
      if wantsComma {
        guard first == UInt8(ascii: ",") else {
          throw text.fault("invalid JSON: expected a comma or the end of the array")
        }
        wantsComma = false
        text.take(1, lines: 0)
        continue
      }
      line = text.line
      let extent: JSONExtent
      do throws(JSONFault) {
        extent = try JSONScanner.leadingValue(window)
      } catch {
        // What looks wrong at the end may be half of an escape or a character; two escapes are a pair.
        if !text.isEnded, error.isCutShort || error.position + 12 > window.count {
          return try wait(text, for: "the value")
        }
        let place = min(error.position, window.count)
        if let damage = window[slice: 0..<min(place + 4, window.count)].damage, damage == place {
          throw text.notUTF8(window[place], line: line + window.lineBreaks(in: 0..<place))
        }
        throw text.fault(
          "invalid JSON: \(error.reason)", line: line + window.lineBreaks(in: 0..<place))
      }
      // More digits may follow.
      if extent.range.upperBound == window.count, !text.isEnded { return .wantsMore }
      let value = window[slice: extent.range]
      write(value, isBroken: extent.hasLineBreaks, into: &body)
      text.take(
        value.count, lines: extent.hasLineBreaks ? value.lineBreaks(in: 0..<value.count) : 0)
      wantsComma = isArray
      return .record
    }
  }
}

/// Lines of text, each a JSON string.
final class TextLineReader: RecordReader {
  private(set) var line = 1
  private var seen = 0
  /// Lines with bytes that are no text.
  private(set) var damagedCount = 0

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> Reading {
    let window = text.window
    guard !window.isEmpty else { return text.isEnded ? .ended : .wantsMore }
    let found = window.place(of: 0x0a, from: seen)
    guard found != nil || text.isEnded else {
      seen = window.count
      return try wait(text, for: "the line")
    }
    seen = 0
    let end = found ?? window.count
    let hasReturn = end > 0 && window[end - 1] == 0x0d
    let content = window[slice: 0..<(hasReturn ? end - 1 : end)]
    if content.damage != nil { damagedCount += 1 }
    line = text.line
    JSONText.writeEscapedString(content, into: &body)
    body.writeInteger(UInt8(0x0a))
    text.take(min(end + 1, window.count), lines: 1)
    return .record
  }
}
