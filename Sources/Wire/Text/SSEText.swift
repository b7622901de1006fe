// Encodes the fields of server-sent events (WHATWG HTML, section 9.2), with LF line endings.
import NIOCore

/// To write an event, write its fields and then call `endEvent`.
public enum SSEText {
  public static func writeID(_ cursor: Cursor, into buffer: inout ByteBuffer) {
    buffer.writeStaticString("id: ")
    cursor.write(into: &buffer)
    buffer.writeInteger(lineFeed)
  }

  /// Sets how long the client waits before it reconnects.
  public static func writeRetry(after delay: Duration, into buffer: inout ByteBuffer) {
    precondition(delay >= .zero)
    buffer.writeStaticString("retry: ")
    JSONText.writeDecimal(UInt64(delay.milliseconds), into: &buffer)
    buffer.writeInteger(lineFeed)
  }

  /// Writes a comment line such as `: hb`, which clients ignore.
  public static func writeComment(_ text: StaticString, into buffer: inout ByteBuffer) {
    buffer.writeStaticString(": ")
    buffer.writeStaticString(text)
    buffer.writeInteger(lineFeed)
  }

  /// Writes the blank line that makes the client dispatch the event.
  @inline(__always)
  public static func endEvent(into buffer: inout ByteBuffer) { buffer.writeInteger(lineFeed) }

  private static var lineFeed: UInt8 { 0x0a }
}
