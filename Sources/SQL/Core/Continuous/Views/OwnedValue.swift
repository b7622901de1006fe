// A `SQLValue` that owns its bytes, and its stored form.
import NIOCore
import Wire

enum OwnedValue {
  case null
  case integer(Int64)
  case real(Double)
  case boolean(Bool)
  case text([UInt8])
  case json([UInt8])
  case blob([UInt8])

  init(_ value: SQLValue) {
    self = .null
    _ = assign(value)
  }

  var isNull: Bool { if case .null = self { true } else { false } }

  /// Returns the number of bytes that were copied.
  mutating func assign(_ value: SQLValue) -> Int {
    switch value {
    case .null: self = .null
    case .integer(let number): self = .integer(number)
    case .real(let number): self = .real(number)
    case .boolean(let flag): self = .boolean(flag)
    case .text(let bytes): self = .text(Array(bytes))
    case .json(let bytes): self = .json(Array(bytes))
    case .blob(let bytes): self = .blob(Array(bytes))
    }
    switch self {
    case .text(let bytes), .json(let bytes), .blob(let bytes): return bytes.count
    default: return 0
    }
  }

  func withValue<Result>(_ body: (SQLValue) -> Result) -> Result {
    switch self {
    case .null: body(.null)
    case .integer(let number): body(.integer(number))
    case .real(let number): body(.real(number))
    case .boolean(let flag): body(.boolean(flag))
    case .text(let bytes): bytes.withUnsafeBytes { body(.text($0)) }
    case .json(let bytes): bytes.withUnsafeBytes { body(.json($0)) }
    case .blob(let bytes): bytes.withUnsafeBytes { body(.blob($0)) }
    }
  }

  /// Among equal values, the earliest stays.
  func isBeaten(by candidate: SQLValue, highest: Bool) -> Bool {
    isNull || withValue { highest ? $0.precedes(candidate) : candidate.precedes($0) }
  }

  init(from decoder: inout StateDecoder) {
    switch decoder.byte() {
    case 1: self = .integer(decoder.signed())
    case 2: self = .real(decoder.real())
    case 3: self = .boolean(false)
    case 4: self = .boolean(true)
    case 5: self = .text(Array(decoder.sized()))
    case 6: self = .json(Array(decoder.sized()))
    case 7: self = .blob(Array(decoder.sized()))
    default: self = .null
    }
  }

  func write(into buffer: inout ByteBuffer) {
    buffer.writeInteger(tag)
    switch self {
    case .null, .boolean: break
    case .integer(let number): buffer.writeSigned(number)
    case .real(let number): buffer.writeInteger(number.bitPattern)
    case .text(let bytes), .json(let bytes), .blob(let bytes):
      bytes.withUnsafeBytes { buffer.writeSized($0) }
    }
  }

  private var tag: UInt8 {
    switch self {
    case .null: 0
    case .integer: 1
    case .real: 2
    case .boolean(let flag): flag ? 4 : 3
    case .text: 5
    case .json: 6
    case .blob: 7
    }
  }
}
