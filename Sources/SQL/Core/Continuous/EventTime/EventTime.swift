// Reads and checks the event time of a record.
import NIOCore
import Wire

enum EventTime {
  case valid(Int64)
  case invalid(RejectedRecord.Reason, message: String)

  /// Bounds of all times and watermarks, so far from those of `Int64` that adding a duration cannot overflow.
  static let beforeAll: Int64 = -(1 << 61)
  static let afterAll: Int64 = 1 << 61
  /// Limits the damage that one wrong clock can do to the watermark.
  private static let aheadMillisecondsMax: Int64 = 3_600_000

  /// - Parameter value: The result of the `time` expression.
  @inline(always)
  init(_ value: SQLValue, of row: RecordRow, expression: String) {
    let time: Int64? =
      switch value {
      case .integer(let number): number
      case .real(let number): Int64(min(max(number, -0x1p62), 0x1p62).rounded(.down))
      case .text(let text): TimeText(text)?.milliseconds
      default: nil
      }
    guard let time, time >= TimeFunctions.printableTimes.lowerBound else {
      self = .invalid(.missingTime, message: Self.explainMissing(value, expression: expression))
      return
    }
    self =
      time <= row.timeMilliseconds + Self.aheadMillisecondsMax
      ? .valid(time) : .invalid(.futureTime, message: Self.explainFuture(time, of: row))
  }

  /// Returns RFC 3339 text, or the milliseconds of a time that has none.
  static func format(_ time: Int64) -> String {
    guard TimeFunctions.printableTimes.contains(time) else { return "\(time)" }
    var text = ByteBuffer()
    RFC3339.write(Timestamp(milliseconds: time), into: &text)
    return String(buffer: text)
  }

  private static func explainMissing(_ value: SQLValue, expression: String) -> String {
    var json = ByteBuffer()
    _ = value.writeJSON(into: &json)
    let shown = json.readableBytes > 80 ? "a long value" : String(buffer: json)
    return "The event time (\(expression.prefix(80))) is \(shown). It must be a number of "
      + "milliseconds since 1970, or text such as 2026-01-31T12:00:00Z."
  }

  private static func explainFuture(_ time: Int64, of row: RecordRow) -> String {
    "The event time \(format(time)) is more than an hour after the record was appended, at "
      + "\(format(row.timeMilliseconds)). Check the producer's clock, and that the time is in "
      + "milliseconds."
  }
}
