// Encodes the values of the GROUP BY terms as the key of a view's row.
import NIOCore
import Wire

/// Two rows get the same key exactly if SQLite groups them together. So 1, 1.0 and `true` share the key `1`, and the
/// text '1' has the key `"1"`. Keys are UTF-8.
enum GroupKey {
  static let bytesMax = 4096

  /// Replaces `buffer` with the key for these columns of the statement's current row.
  @inline(always)
  static func write(
    _ columns: Range<Int>, of row: DerivedStatement, isAlwaysText: Bool,
    into buffer: inout ByteBuffer
  ) {
    buffer.clear()
    guard columns.count != 1 else {
      return write(
        single: SQLValue(row[columns.lowerBound]), isAlwaysText: isAlwaysText, into: &buffer)
    }
    buffer.writeASCII("[")
    for column in columns {
      if column > columns.lowerBound { buffer.writeASCII(",") }
      write(element: SQLValue(row[column]), into: &buffer)
    }
    buffer.writeASCII("]")
  }

  /// Writes the key for a single term. Text is quoted only if it could be taken for another value.
  /// - Parameter isAlwaysText: Whether the term is text or NULL in every row, as `_key` is.
  static func write(single value: SQLValue, isAlwaysText: Bool, into buffer: inout ByteBuffer) {
    guard case .text(let text) = value, let first = text.first, text.isValidUTF8,
      first != UInt8(ascii: "\""), !text.starts(with: "x'".utf8), !text.starts(with: "t'".utf8),
      isAlwaysText ? !text.hasSameBytes(as: RawBytes(literal: "null")) : !isJSON(text)
    else { return write(element: value, into: &buffer) }
    buffer.writeBytes(text)
  }

  /// Writes a value as JSON, or in hexadecimal if JSON would not tell it from other values.
  static func write(element value: SQLValue, into buffer: inout ByteBuffer) {
    switch value {
    case .text(let text) where !text.isValidUTF8: buffer.writeString("t'\(text.hexText)'")
    case .json(let bytes), .blob(let bytes):
      if isOnlyBlob(bytes) {
        buffer.writeBytes(bytes)
      } else {
        buffer.writeString("x'\(bytes.hexText)'")
      }
    case .real(let number) where number.isInfinite:
      buffer.writeString(number < 0 ? "-9e999" : "9e999")
    default: _ = (value.exactInteger.map(SQLValue.integer) ?? value).writeJSON(into: &buffer)
    }
  }

  static func checkSize(_ key: RawBytes) throws(SQLError) {
    guard key.count > bytesMax else { return }
    throw SQLError(
      .failed,
      "The key of the group has \(key.count) bytes. The limit is \(bytesMax). Group by shorter "
        + "values."
    )
  }

  /// Also true for text that starts like an array or object, because several terms can contain hexadecimal values.
  private static func isJSON(_ text: RawBytes) -> Bool {
    switch Unicode.Scalar(text[0]) {
    case "[", "{": true
    case "-", "0"..."9", "\0"..." ": (try? JSONScanner.recordExtent(text)) != nil
    case "f", "n", "t": text.count <= 5 && ["false", "null", "true"].contains(text.string)
    default: false
    }
  }

  /// Whether the bytes are JSON that SQL represents as a blob: an object, an array, or a number with many digits.
  private static func isOnlyBlob(_ bytes: RawBytes) -> Bool {
    guard !bytes.isEmpty, let extent = try? JSONScanner.recordExtent(bytes),
      extent.range.count == bytes.count, !extent.hasLineBreaks
    else { return false }
    if JSONNumber.isInteger(bytes) { return Int64(bytes.string) == nil }
    if case .json(let digits) = DecimalDigits(bytes)?.owned { return digits.elementsEqual(bytes) }
    return JSONMembers(bytes) != nil
  }
}
