// Encodes and decodes the primitive fields of worker messages. Decoding never trusts a length or a value.
import Glibc
import NIOCore
import Wire

/// A value that can be part of a message's body.
package protocol MessageField {
  func write(to body: inout ByteBuffer)
  init(from body: inout ByteBuffer) throws(MessageFailure)
}

extension ByteBuffer {
  package mutating func put(_ field: some MessageField) { field.write(to: &self) }

  package mutating func take<Field: MessageField>(
    _ type: Field.Type = Field.self
  ) throws(MessageFailure) -> Field {
    try Field(from: &self)
  }

  /// A line break in a value would end an NDJSON line or an SSE field.
  package var isOneLine: Bool {
    withUnsafeReadableBytes { bytes in
      guard let start = bytes.baseAddress, !bytes.isEmpty else { return false }
      return memchr(start, 0x0a, bytes.count) == nil && memchr(start, 0x0d, bytes.count) == nil
    }
  }
}

extension MessageField where Self: RawRepresentable, RawValue: MessageField {
  package func write(to body: inout ByteBuffer) { body.put(rawValue) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    guard let value = Self(rawValue: try RawValue(from: &body)) else { throw .malformed }
    self = value
  }
}

extension UInt8: MessageField {
  package func write(to body: inout ByteBuffer) { body.writeInteger(self) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    guard let value: UInt8 = body.readInteger() else { throw .malformed }
    self = value
  }
}

extension Int64: MessageField {
  package func write(to body: inout ByteBuffer) { body.writeInteger(self, endianness: .little) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    guard let value: Int64 = body.readInteger(endianness: .little) else { throw .malformed }
    self = value
  }
}

/// A count, size or position. It is never negative, and small enough that sums of such values do not overflow.
extension Int: MessageField {
  package func write(to body: inout ByteBuffer) { body.put(Int64(self)) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self = Int(try body.take(Int64.self))
    guard (0...1 << 48).contains(self) else { throw .malformed }
  }
}

extension Bool: MessageField {
  package func write(to body: inout ByteBuffer) { body.writeInteger(UInt8(self ? 1 : 0)) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    guard let value: UInt8 = body.readInteger(), value <= 1 else { throw .malformed }
    self = value == 1
  }
}

extension Offset: MessageField {
  package func write(to body: inout ByteBuffer) { body.put(Int64(bitPattern: rawValue)) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init(UInt64(bitPattern: try body.take()))
  }
}

extension Duration: MessageField {
  package func write(to body: inout ByteBuffer) { body.put(nanoseconds) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self = .nanoseconds(try body.take(Int64.self))
  }
}

extension ByteBuffer: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(readableBytes)
    body.writeImmutableBuffer(self)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let length: Int = try body.take()
    guard let slice = body.readSlice(length: length) else { throw .malformed }
    self = slice
  }
}

extension String: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(utf8.count)
    body.writeString(self)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init(buffer: try body.take())
  }
}

extension Optional: MessageField where Wrapped: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(self != nil)
    self?.write(to: &body)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self = try body.take(Bool.self) ? .some(try Wrapped(from: &body)) : .none
  }
}

extension Array: MessageField where Element: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(count)
    for element in self { body.put(element) }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init()
    for _ in 0..<(try body.take(Int.self)) { append(try Element(from: &body)) }
  }
}

extension Set: MessageField where Element: MessageField {
  package func write(to body: inout ByteBuffer) { body.put(Array(self)) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init(try body.take([Element].self))
  }
}

extension Dictionary: MessageField where Key: MessageField, Value: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(count)
    for (key, value) in self {
      body.put(key)
      body.put(value)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self.init()
    for _ in 0..<(try body.take(Int.self)) {
      let key = try Key(from: &body)
      self[key] = try Value(from: &body)
    }
  }
}

extension Range: MessageField where Bound: MessageField {
  package func write(to body: inout ByteBuffer) {
    body.put(lowerBound)
    body.put(upperBound)
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let (lower, upper) = (try Bound(from: &body), try Bound(from: &body))
    guard lower <= upper else { throw .malformed }
    self = lower..<upper
  }
}

extension ClosedRange: MessageField where Bound: MessageField {
  package func write(to body: inout ByteBuffer) { body.put(lowerBound..<upperBound) }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    let bounds = try Range<Bound>(from: &body)
    self = bounds.lowerBound...bounds.upperBound
  }
}

extension Result: MessageField where Success: MessageField, Failure: MessageField {
  package func write(to body: inout ByteBuffer) {
    switch self {
    case .success(let value):
      body.put(true)
      body.put(value)
    case .failure(let error):
      body.put(false)
      body.put(error)
    }
  }

  package init(from body: inout ByteBuffer) throws(MessageFailure) {
    self =
      try body.take(Bool.self)
      ? .success(try Success(from: &body)) : .failure(try Failure(from: &body))
  }
}
