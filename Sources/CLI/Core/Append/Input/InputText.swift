// A sliding window over the UTF-8 text of one input.
import Glibc
import Wire

/// `fill` extends the window and `consume` advances its start. Both invalidate earlier values of `window`.
///
/// Invariant: `checksummed <= start <= end <= buffer.count`.
package final class InputText {
  enum FillResult { case filled, wouldBlock, ended }

  /// The size limit of one record, row or line.
  static let windowBytesMax = 64 << 20
  /// Text this long without a line feed is assumed to use carriage returns as line breaks, if it has any.
  private static let lineFeedSearchBytes = 256 << 10

  let name: String
  /// Nil if the text came from an argument.
  package let source: InputBytes?
  /// The offset of the window in the decoded text.
  private(set) var offset = 0
  /// The number of the line on which the window starts, counted from 1.
  private(set) var line = 1
  /// Whether the window extends to the end of the input.
  private(set) var isEnded = false
  /// Whether the last `fill` found a pipe empty.
  private(set) var isStarved = false

  private let options: InputOptions
  private let warnings: Warnings
  private var warnedTopics = Set<String>()
  private var decoder: TextDecoder?
  private var buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 4096, alignment: 16)
  private var start = 0
  private var end = 0
  /// `runningChecksum` covers the text before this index of the buffer.
  private var checksummed = 0
  private var runningChecksum: UInt32 = 0
  /// The length of the window's prefix that is known to have no line feed.
  private var searched = 0
  private var breaksAtCarriageReturns = false

  init(_ input: Input, _ options: InputOptions, _ warnings: Warnings) throws(CommandError) {
    self.options = options
    self.warnings = warnings
    name = input.name
    switch input {
    case .file(let path): source = try InputBytes(path, isText: !options.isBinary)
    case .argument(let value):
      source = nil
      append(Array(value.utf8))
      isEnded = true
    }
  }

  deinit { buffer.deallocate() }

  var window: UnsafeRawBufferPointer { UnsafeRawBufferPointer(rebasing: buffer[start..<end]) }
  var isEmpty: Bool { start == end }
  package var encoding: TextEncoding? { decoder?.encoding }

  @inline(__always)
  func consume(_ count: Int, lines: Int) {
    assert(count <= end - start, "only text in the window can be consumed")
    start += count
    offset += count
    line += lines
    searched = 0
  }

  /// Adds text to the window, without waiting for a pipe.
  func fill() throws(CommandError) -> FillResult {
    isStarved = false
    while !isEnded, let source {
      switch try source.next() {
      case .wouldBlock:
        isStarved = true
        return .wouldBlock
      case .ended:
        if decoder?.isInsideCharacter == true {
          throw error("the input ends in the middle of a character")
        }
        isEnded = true
      case .bytes(let bytes):
        if decoder == nil, !options.isBinary {
          decoder = TextDecoder(firstChunk: bytes, requested: options.encoding)
        }
        let text = decoder?.decode(bytes) ?? bytes
        if let warning = decoder?.warning, warnedTopics.insert(warning).inserted {
          warnings.report("\(name): \(warning)")
        }
        append(text)
        if !text.isEmpty { return .filled }
      }
    }
    return .ended
  }

  private func append(_ bytes: [UInt8]) {
    if buffer.count - end < bytes.count, start > 0 {
      _ = checksum
      buffer.copyMemory(from: window)
      (checksummed, start, end) = (0, 0, end - start)
    }
    if buffer.count - end < bytes.count {
      let larger = UnsafeMutableRawBufferPointer.allocate(
        byteCount: 2 * (end + bytes.count), alignment: 16)
      larger.copyMemory(from: UnsafeRawBufferPointer(rebasing: buffer[..<end]))
      buffer.deallocate()
      buffer = larger
    }
    bytes.withUnsafeBytes {
      UnsafeMutableRawBufferPointer(rebasing: buffer[end...]).copyMemory(from: $0)
    }
    end += bytes.count
    if Invariants.isEnabled { checkInvariants() }
  }

  private func checkInvariants() {
    precondition(checksummed <= start && start <= end && end <= buffer.count, "invalid window")
  }

  // MARK: Lines

  /// Returns the first line of the window without its line break and byte order mark, and the number of bytes to
  /// consume after it. Returns nil if the window is empty or the line is incomplete.
  ///
  /// A carriage return alone ends a line only in an input that has no line feeds, because logs use it within lines.
  func peekLine() throws(CommandError) -> (content: UnsafeRawBufferPointer, length: Int)? {
    let window = window
    guard !window.isEmpty else { return nil }
    var lineBreak = window.count..<window.count
    if breaksAtCarriageReturns {
      lineBreak = window.lineBreak(from: 0)
    } else if let found = window.find(.lineFeed, from: searched) {
      lineBreak = found..<(found + 1)
    } else if line == 1, isEnded || window.count >= Self.lineFeedSearchBytes,
      window[slice: 0..<(window.count - 1)].find(.carriageReturn) != nil
    {
      breaksAtCarriageReturns = true
      return try peekLine()
    }
    guard isEnded || lineBreak.upperBound < window.count || window.last == .lineFeed else {
      searched = window.count
      try checkSize(of: "the line")
      return nil
    }
    var last = lineBreak.lowerBound
    if last > 0, window[last - 1] == .carriageReturn { last -= 1 }
    return (window[slice: window.byteOrderMarkLength()..<last], lineBreak.upperBound)
  }

  // MARK: Errors and warnings

  func error(_ reason: String, line: Int? = nil, hint: String? = nil) -> CommandError {
    let location = source == nil ? name : "\(name):\(line ?? self.line)"
    return CommandError("\(location): \(reason)", hint: hint, code: ExitCodes.badInput)
  }

  /// Throws if the incomplete record in the window is already too large.
  func checkSize(of record: String) throws(CommandError) {
    guard end - start > Self.windowBytesMax else { return }
    throw error("\(record) exceeds the size limit of \(ByteCount.format(Self.windowBytesMax))")
  }

  /// Throws unless `bytes`, which start on the window's first line, are valid UTF-8.
  func checkUTF8(_ bytes: UnsafeRawBufferPointer) throws(CommandError) {
    guard let index = bytes.firstInvalidUTF8 else { return }
    throw error(
      "byte 0x\(String(bytes[index], radix: 16, uppercase: true)) is not valid UTF-8",
      line: line + bytes.lineCount(in: 0..<index),
      hint: "If the file was created on Windows, try --encoding windows-1252. To append a binary "
        + "file as one record, use --binary.")
  }

  /// Prints a warning, unless this input already had one about `topic`.
  func warn(once topic: String, line: Int? = nil, _ message: @autoclosure () -> String) {
    guard warnedTopics.insert(topic).inserted else { return }
    warnings.report("\(name):\(line ?? self.line): \(message())")
  }

  func warnAboutZeroBytes(in bytes: UnsafeRawBufferPointer) {
    guard bytes.find(0) != nil else { return }
    warn(
      once: "zero bytes",
      "the text contains NUL bytes; if it is UTF-16, use --encoding utf-16le, and if it is not "
        + "text, use --binary")
  }

  // MARK: Checksum

  /// The CRC32C of all consumed text.
  var checksum: UInt32 {
    runningChecksum = CRC32C.checksum(
      UnsafeRawBufferPointer(rebasing: buffer[checksummed..<start]), continuing: runningChecksum)
    checksummed = start
    return runningChecksum
  }
}
