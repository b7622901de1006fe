// Unsigned LEB128 varints: seven bits a byte, lowest first, at most ten bytes.
import NIOCore

public enum Varint {
  /// The bytes that `write` writes: 1 to 10.
  @inlinable
  public static func byteCount(_ value: UInt64) -> Int {
    (70 &- (value | 1).leadingZeroBitCount) / 7
  }

  /// Writes to `target` at `position`, where `byteCount` bytes are free, and moves it past.
  @inlinable
  static func write(
    _ value: UInt64, to target: UnsafeMutableRawBufferPointer, at position: inout Int
  ) {
    var rest = value
    while rest >= 0x80 {
      target[position] = UInt8(truncatingIfNeeded: rest) | 0x80
      position &+= 1
      rest >>= 7
    }
    target[position] = UInt8(truncatingIfNeeded: rest)
    position &+= 1
  }

  @inlinable
  public static func write(_ value: UInt64, into buffer: inout ByteBuffer) {
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: 10) { target in
      var position = 0
      write(value, to: target, at: &position)
      return position
    }
  }

  /// Reads one varint at `position` and moves it past; nil if it is cut off, above 64 bits, or longer than
  /// it need be: a number has one form.
  @inlinable
  public static func read(_ bytes: UnsafeRawBufferPointer, at position: inout Int) -> UInt64? {
    var value: UInt64 = 0
    var shift: UInt64 = 0
    while position < bytes.count {
      let byte = bytes[position]
      position += 1
      if shift == 63, byte > 1 { return nil }
      value |= UInt64(byte & 0x7f) << shift
      if byte < 0x80 { return byte == 0 && shift > 0 ? nil : value }
      shift += 7
      if shift > 63 { return nil }
    }
    return nil
  }
}

// MARK: - Format reader
//
// Reads what journals and states are written in.

/// Why bytes are not what their writer wrote.
public struct FormatFault: Error, Equatable, CustomStringConvertible {
  public var position: Int
  public var what: String
  public init(position: Int, what: String) {
    self.position = position
    self.what = what
  }
  public var description: String { "\(what) at byte \(position)" }
}

/// Strict, and never traps, whatever the bytes are.
public protocol FormatReader {
  var bytes: UnsafeRawBufferPointer { get }
  var position: Int { get set }
}

extension FormatReader {
  public func fault(_ what: String) -> FormatFault { FormatFault(position: position, what: what) }

  @inlinable
  public mutating func byte() throws(FormatFault) -> UInt8 {
    guard position < bytes.count else { throw fault("truncated data") }
    defer { position += 1 }
    return bytes[position]
  }

  @inlinable
  public mutating func varint() throws(FormatFault) -> UInt64 {
    guard let value = Varint.read(bytes, at: &position) else { throw fault("invalid varint") }
    return value
  }

  /// A number that has room for arithmetic.
  @inlinable
  public mutating func number() throws(FormatFault) -> Int {
    let value = try varint()
    guard value < 1 << 62 else { throw fault("number out of range") }
    return Int(value)
  }

  /// How many follow. Each takes a byte at least, so that a claim cannot reserve more than there is.
  @inlinable
  public mutating func count() throws(FormatFault) -> Int {
    let value = try number()
    guard value <= bytes.count - position else { throw fault("length exceeds the remaining data") }
    return value
  }

  @inlinable
  public mutating func offset() throws(FormatFault) -> Offset { Offset(UInt64(try number())) }

  /// A zigzag varint of milliseconds.
  @inlinable
  public mutating func time() throws(FormatFault) -> Timestamp {
    let raw = try varint()
    return Timestamp(milliseconds: Int64(bitPattern: raw >> 1 ^ (0 &- raw & 1)))
  }

  /// The next `length` bytes.
  public mutating func text(_ length: Int) throws(FormatFault) -> String {
    guard length <= bytes.count - position else { throw fault("truncated data") }
    let slice = UnsafeRawBufferPointer(rebasing: bytes[position..<(position + length)])
    guard let text = String(validating: slice, as: UTF8.self) else { throw fault("invalid UTF-8") }
    position += length
    return text
  }
}
