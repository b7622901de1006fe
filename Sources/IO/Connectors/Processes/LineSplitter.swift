// Splits a pipe's output into lines. Only a line that spans two reads is copied.
import CPlatform
import Glibc
import NIOCore

/// A borrowed sequence of complete lines.
package struct LineChunk: ~Copyable {
  private let bytes: UnsafeRawBufferPointer
  /// Whether the pipe closed before the last line's LF.
  let isUnterminated: Bool

  /// - Parameter bytes: Must end with LF.
  init(_ bytes: UnsafeRawBufferPointer, isUnterminated: Bool = false) {
    precondition(bytes.last == UInt8(ascii: "\n"), "the bytes must end with LF")
    self.bytes = bytes
    self.isUnterminated = isUnterminated
  }

  var byteCount: Int { bytes.count }

  /// Calls `body` with each line, without its LF.
  @inline(__always)
  package func forEach(_ body: (UnsafeRawBufferPointer) -> Void) {
    guard var next = bytes.baseAddress else { return }
    let end = next + bytes.count
    while next < end {
      guard let feed = memchr(next, CInt(UInt8(ascii: "\n")), end - next) else {
        preconditionFailure("the bytes must end with LF")
      }
      let length = UnsafeRawPointer(feed) - next
      body(UnsafeRawBufferPointer(start: next, count: length))
      next += length + 1
    }
  }
}

/// Splits reads into lines, and buffers an incomplete line until the rest arrives.
struct LineSplitter {
  /// The limit excludes the LF.
  let lineBytesMax: Int
  private var beginning = ByteBuffer()
  /// A buffer that has grown beyond this size is released after its line.
  private static let keptBytesMax = 1 << 20

  init(lineBytesMax: Int) { self.lineBytesMax = lineBytesMax }

  /// Whether no incomplete line is buffered.
  var isCaughtUp: Bool { beginning.readableBytes == 0 }

  /// Calls `emit` with the lines that are now complete.
  /// - Returns: False if a line exceeds `lineBytesMax`. The caller must then stop using this value.
  mutating func cut(_ read: ByteBuffer, _ emit: (borrowing LineChunk) -> Void) -> Bool {
    read.withUnsafeReadableBytes { cut($0, emit) }
  }

  private mutating func cut(
    _ read: UnsafeRawBufferPointer, _ emit: (borrowing LineChunk) -> Void
  ) -> Bool {
    guard let start = read.baseAddress, read.count > 0 else { return true }
    let feed = CInt(UInt8(ascii: "\n"))
    guard let last = millrace_last_byte(start, feed, read.count) else { return keep(read) }
    var whole = start
    if beginning.readableBytes > 0 {
      guard let first = memchr(start, feed, read.count) else {
        preconditionFailure("the read must contain an LF")
      }
      whole = UnsafeRawPointer(first) + 1
      let rest = UnsafeRawBufferPointer(start: start, count: whole - start)
      guard beginning.readableBytes + rest.count - 1 <= lineBytesMax else { return false }
      beginning.writeBytes(rest)
      beginning.withUnsafeReadableBytes { emit(LineChunk($0)) }
      beginning.clear()
      if beginning.capacity > Self.keptBytesMax { beginning = ByteBuffer() }
    }
    let end = last + 1
    if whole < end {
      let lines = LineChunk(UnsafeRawBufferPointer(start: whole, count: end - whole))
      // A line within one read can be too long only if the read itself exceeds the limit.
      if lines.byteCount > lineBytesMax, !areShort(lines) { return false }
      emit(lines)
    }
    return keep(UnsafeRawBufferPointer(start: end, count: start + read.count - end))
  }

  private func areShort(_ lines: borrowing LineChunk) -> Bool {
    var longest = 0
    lines.forEach { longest = max(longest, $0.count) }
    return longest <= lineBytesMax
  }

  private mutating func keep(_ rest: UnsafeRawBufferPointer) -> Bool {
    guard beginning.readableBytes + rest.count <= lineBytesMax else { return false }
    if rest.count > 0 { beginning.writeBytes(rest) }
    return true
  }

  /// Call when the pipe closes. Emits an incomplete last line with an added LF.
  mutating func end(_ emit: (borrowing LineChunk) -> Void) {
    guard beginning.readableBytes > 0 else { return }
    beginning.writeInteger(UInt8(ascii: "\n"))
    beginning.withUnsafeReadableBytes { emit(LineChunk($0, isUnterminated: true)) }
    beginning = ByteBuffer()
  }
}

/// Splits standard error into log lines. Truncates long lines and repairs invalid UTF-8.
struct ErrorLineSplitter {
  static let lineBytesMax = 64 << 10
  private var line: [UInt8] = []

  mutating func cut(_ read: ByteBuffer, _ emit: (String) -> Void) {
    read.withUnsafeReadableBytes { read in
      guard var next = read.baseAddress else { return }
      let end = next + read.count
      while next < end {
        let feed = memchr(next, CInt(UInt8(ascii: "\n")), end - next).map { UnsafeRawPointer($0) }
        let count = min((feed ?? end) - next, Self.lineBytesMax - line.count)
        line.append(contentsOf: UnsafeRawBufferPointer(start: next, count: count))
        guard let feed else { return }
        self.end(emit)
        next = feed + 1
      }
    }
  }

  /// Emits the buffered line unless it is empty.
  mutating func end(_ emit: (String) -> Void) {
    if line.last == UInt8(ascii: "\r") { line.removeLast() }
    if !line.isEmpty { emit(String(decoding: line, as: UTF8.self)) }
    line.removeAll(keepingCapacity: true)
  }
}
