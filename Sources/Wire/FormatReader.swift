// Decodes the binary formats of subscription journals and stored state.

/// A decoding error in binary data.
public struct FormatFault: Error, Equatable, CustomStringConvertible {
  public var position: Int
  public var what: String
  public init(position: Int, what: String) {
    self.position = position
    self.what = what
  }
  public var description: String { "\(what) at byte \(position)" }
}

/// A strict reader of binary data. It throws on invalid input and never traps.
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

  /// Reads a number below 2^62, so that later arithmetic cannot overflow.
  @inlinable
  public mutating func number() throws(FormatFault) -> Int {
    let value = try varint()
    guard value < 1 << 62 else { throw fault("number out of range") }
    return Int(value)
  }

  /// Reads an element count. Each element needs at least one byte, so a count beyond the remaining data is rejected.
  @inlinable
  public mutating func count() throws(FormatFault) -> Int {
    let value = try number()
    guard value <= bytes.count - position else { throw fault("length exceeds the remaining data") }
    return value
  }

  @inlinable
  public mutating func offset() throws(FormatFault) -> Offset { Offset(UInt64(try number())) }

  /// Reads milliseconds as a zigzag varint.
  @inlinable
  public mutating func time() throws(FormatFault) -> Timestamp {
    let raw = try varint()
    return Timestamp(milliseconds: Int64(bitPattern: raw >> 1 ^ (0 &- raw & 1)))
  }

  /// Reads the next `length` bytes as UTF-8.
  public mutating func text(_ length: Int) throws(FormatFault) -> String {
    guard length <= bytes.count - position else { throw fault("truncated data") }
    let slice = UnsafeRawBufferPointer(rebasing: bytes[position..<(position + length)])
    guard let text = String(validating: slice, as: UTF8.self) else { throw fault("invalid UTF-8") }
    position += length
    return text
  }
}
