// A SQL value that borrows its bytes, and its conversions from JSON and to and from SQLite.
import CSQLite
import Glibc
import Wire

enum SQLValue {
  case null
  case integer(Int64)
  case real(Double)
  /// SQLite sees 1 or 0, with a subtype that is lost when the value is sorted or stored.
  case boolean(Bool)
  case text(RawBytes)
  /// Valid JSON text, which SQLite sees as a blob with a subtype.
  case json(RawBytes)
  /// Any other blob, including JSON text that has lost its subtype.
  case blob(RawBytes)

  private static var booleanSubtype: UInt32 { 0x42 }
  private static var jsonSubtype: UInt32 { 0x6a }

  /// Makes SQLite copy the bytes, into a buffer that it reuses for each row. Borrowing them would be unsafe, because
  /// SQLite keeps borrowed values, such as the current result of `max`, after their batch has been released.
  private static var copied: sqlite3_destructor_type {
    unsafeBitCast(-1, to: sqlite3_destructor_type.self)
  }

  @inline(always)
  init(_ value: OpaquePointer?) {
    switch sqlite3_value_type(value) {
    case SQLITE_INTEGER:
      let number = sqlite3_value_int64(value)
      let isBoolean = number >> 1 == 0 && sqlite3_value_subtype(value) == Self.booleanSubtype
      self = isBoolean ? .boolean(number == 1) : .integer(number)
    case SQLITE_FLOAT: self = .real(sqlite3_value_double(value))
    case SQLITE_TEXT: self = .text(Self.bytes(of: value))
    case SQLITE_BLOB:
      let isJSON = sqlite3_value_subtype(value) == Self.jsonSubtype
      self = isJSON ? .json(Self.bytes(of: value)) : .blob(Self.bytes(of: value))
    default: self = .null
    }
  }

  /// Returns the bytes of text or a blob, or the text of a number.
  @inline(always)
  static func bytes(of value: OpaquePointer?) -> RawBytes {
    guard let start = sqlite3_value_blob(value) else { return .empty }
    return RawBytes(start: start, count: Int(sqlite3_value_bytes(value)))
  }

  /// Calls `body` with the SQL value of valid JSON text. Objects, arrays and numbers that SQLite cannot hold stay JSON.
  @inline(always)
  static func decoding<Result>(json: RawBytes, _ body: (SQLValue) -> Result) -> Result {
    guard let base = json.baseAddress, !json.isEmpty else { return body(.null) }
    switch json[0] {
    case UInt8(ascii: "\"") where json.count >= 2:
      let content = json.part(from: 1, to: json.count &- 1)
      guard memchr(base, 0x5c, json.count) != nil else { return body(.text(content)) }
      return JSONEscape.withUnescaped(content) { body(.text($0)) }
    case UInt8(ascii: "{"), UInt8(ascii: "["): return body(.json(json))
    case UInt8(ascii: "t"): return body(.boolean(true))
    case UInt8(ascii: "f"): return body(.boolean(false))
    case UInt8(ascii: "n"): return body(.null)
    default: return body(JSONNumber.value(of: json))
    }
  }

  /// Makes this the result of a function or of a virtual table's column.
  @inline(always)
  func setResult(of context: OpaquePointer?) {
    switch self {
    case .null: sqlite3_result_null(context)
    case .integer(let number): sqlite3_result_int64(context, number)
    case .real(let number): sqlite3_result_double(context, number)
    case .boolean(let flag):
      sqlite3_result_int64(context, flag ? 1 : 0)
      sqlite3_result_subtype(context, Self.booleanSubtype)
    case .text(let bytes):
      sqlite3_result_text(context, Self.start(bytes), Int32(clamping: bytes.count), Self.copied)
    case .json(let bytes):
      sqlite3_result_blob(context, Self.start(bytes), Int32(clamping: bytes.count), Self.copied)
      sqlite3_result_subtype(context, Self.jsonSubtype)
    case .blob(let bytes):
      sqlite3_result_blob(context, Self.start(bytes), Int32(clamping: bytes.count), Self.copied)
    }
  }

  /// Returns SQLite's result code.
  func bind(to statement: OpaquePointer?, at position: Int) -> Int32 {
    let index = Int32(position)
    return switch self {
    case .null: sqlite3_bind_null(statement, index)
    case .integer(let number): sqlite3_bind_int64(statement, index, number)
    case .real(let number): sqlite3_bind_double(statement, index, number)
    case .boolean(let flag): sqlite3_bind_int64(statement, index, flag ? 1 : 0)
    case .text(let bytes):
      sqlite3_bind_text(statement, index, Self.start(bytes), Int32(bytes.count), Self.copied)
    case .json(let bytes), .blob(let bytes):
      sqlite3_bind_blob(statement, index, Self.start(bytes), Int32(bytes.count), Self.copied)
    }
  }

  /// SQLite reads a null pointer as NULL, so an empty buffer needs an address too.
  @inline(always)
  private static func start(_ bytes: RawBytes) -> UnsafePointer<CChar> {
    (bytes.baseAddress ?? UnsafeRawPointer(("0" as StaticString).utf8Start))
      .assumingMemoryBound(to: CChar.self)
  }

  /// SQLite's order of values other than NULL: numbers, text, blobs. Text is in `TimeOrder`.
  func precedes(_ other: SQLValue) -> Bool {
    if let left = number, let right = other.number {
      guard left == right else { return left < right }
      // Large integers can round to the same real. Only the real 2^63 has no exact integer then.
      guard let left = exactInteger else { return false }
      return other.exactInteger.map { left < $0 } ?? (right == 0x1p63)
    }
    let (left, right) = (sortKey, other.sortKey)
    guard left.kind == right.kind else { return left.kind < right.kind }
    return left.kind == 1
      ? TimeOrder.compare(left.bytes, right.bytes) < 0 : left.bytes.precedes(right.bytes)
  }

  /// SQLite's `IS`, without conversions.
  func equals(_ other: SQLValue) -> Bool {
    if case .null = self { if case .null = other { return true } else { return false } }
    if case .null = other { return false }
    let (left, right) = (sortKey, other.sortKey)
    guard left.kind == right.kind else { return false }
    return left.kind == 0
      ? !precedes(other) && !other.precedes(self) : left.bytes.hasSameBytes(as: right.bytes)
  }

  private var sortKey: (kind: Int, bytes: RawBytes) {
    switch self {
    case .text(let bytes): (1, bytes)
    case .json(let bytes), .blob(let bytes): (2, bytes)
    default: (0, .empty)
    }
  }

  /// The integer that the value equals in SQL, if any.
  var exactInteger: Int64? {
    switch self {
    case .integer(let number): number
    case .real(let number): Int64(exactly: number)
    case .boolean(let flag): flag ? 1 : 0
    default: nil
    }
  }

  /// The value of a number or boolean.
  var number: Double? {
    switch self {
    case .integer(let number): Double(number)
    case .real(let number): number
    case .boolean(let flag): flag ? 1 : 0
    default: nil
    }
  }
}
