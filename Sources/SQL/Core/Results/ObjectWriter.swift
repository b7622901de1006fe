// Writes JSON objects that all have the same names.
import NIOCore
import Wire

/// The output equals that of `SQLValue.writeJSON`. Integers and plain ASCII text are collected in the writer's own
/// memory, because each write to a `ByteBuffer` costs more than encoding such a value.
final class ObjectWriter {
  private static var pendingBytesMax: Int { 1024 }
  /// Space for the longest integer, the rest of its last word, and the closing brace.
  private static var marginBytes: Int { 32 }

  /// The text before each value.
  private let labels: UnsafeMutableBufferPointer<RawBytes>
  private let pending = UnsafeMutableRawPointer.allocate(byteCount: pendingBytesMax, alignment: 8)
  private var count = 0

  /// - Parameter columns: Not empty, and without `*`.
  init(_ columns: [RowEncoder.Column]) {
    labels = .allocate(capacity: columns.count)
    for (index, column) in columns.enumerated() {
      let label = UnsafeMutableRawBufferPointer.allocate(
        byteCount: 1 + column.label.count, alignment: 1)
      label.copyBytes(from: [UInt8(ascii: index == 0 ? "{" : ",")] + column.label)
      labels.initializeElement(at: index, to: RawBytes(label))
    }
  }

  deinit {
    for label in labels { label.deallocate() }
    labels.deallocate()
    pending.deallocate()
  }

  /// Adds a member. Column 0 starts an object, and `buffer` has all of it only after `finish`.
  func write(_ value: SQLValue, column: Int, into buffer: inout ByteBuffer) -> JSONLoss? {
    if column == 0 { count = 0 }
    let label = labels[column]
    let space = Self.pendingBytesMax - Self.marginBytes - count - label.count
    let start = count + label.count
    var end: Int?
    switch value {
    case .integer(let number) where space >= 0: end = write(number, at: start)
    case .text(let text) where space >= text.count: end = writeIfPlain(text, at: start)
    default: break
    }
    guard let end else {
      flush(into: &buffer)
      buffer.writeBytes(label)
      return value.writeJSON(into: &buffer)
    }
    (pending + count).copyMemory(from: label.baseAddress.unsafelyUnwrapped, byteCount: label.count)
    count = end
    return nil
  }

  func finish(into buffer: inout ByteBuffer) {
    put("}", at: count)
    count += 1
    flush(into: &buffer)
  }

  private func flush(into buffer: inout ByteBuffer) {
    if count > 0 { buffer.writeBytes(RawBytes(start: pending, count: count)) }
    count = 0
  }

  @inline(always)
  private func put(_ character: Unicode.Scalar, at position: Int) {
    pending.storeBytes(of: UInt8(ascii: character), toByteOffset: position, as: UInt8.self)
  }

  @inline(always)
  private func put(word: UInt64, at position: Int) {
    pending.storeBytes(of: word.littleEndian, toByteOffset: position, as: UInt64.self)
  }

  /// Returns the position after the number.
  private func write(_ number: Int64, at start: Int) -> Int {
    put("-", at: start)
    return write(digitsOf: number.magnitude, at: number < 0 ? start + 1 : start)
  }

  private func write(digitsOf number: UInt64, at start: Int) -> Int {
    let (high, digits) = (number / 100_000_000, (number % 100_000_000).eightDigits)
    let position = high > 0 ? write(digitsOf: high, at: start) : start
    let zeros = high > 0 ? 0 : min(digits.firstMarkedByte, 7)
    put(word: (digits | UInt64(repeating: 0x30)) &>> UInt64(8 * zeros), at: position)
    return position + 8 - zeros
  }

  /// Returns the position after the string, or nil if it needs an escape or is not ASCII.
  private func writeIfPlain(_ text: RawBytes, at start: Int) -> Int? {
    var special: UInt64 = 0
    func copy(_ word: UInt64, to position: Int) {
      special |= word.bytes(below: 0x20) | word.bytes(equalTo: "\"") | word.bytes(equalTo: "\\")
      special |= word.nonASCIIBytes
      put(word: word, at: start &+ 1 &+ position)
    }
    if text.count < 8 {
      var word = UInt64(repeating: 0x20)
      for byte in text.reversed() { word = word &<< 8 | UInt64(byte) }
      copy(word, to: 0)
    } else {
      for position in stride(from: 0, to: text.count - 8, by: 8) {
        copy(text.word(at: position), to: position)
      }
      copy(text.word(at: text.count - 8), to: text.count - 8)
    }
    put("\"", at: start)
    put("\"", at: start + 1 + text.count)
    return special == 0 ? start + text.count + 2 : nil
  }
}
