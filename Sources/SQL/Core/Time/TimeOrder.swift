// An order of text in which times sort by the instant that they denote, whatever their spelling and offset.
import CSQLite
import Glibc
import NIOCore
import Wire

/// A time takes the place of its text in UTC with nine decimals. Other text keeps its binary order.
enum TimeOrder {
  static let collationName = FunctionCatalog.internalName("time")
  /// For equalities of values that need not be times. A date without a time of day stays text, because the IDs
  /// `1001-2-3` and `1001-02-03` are spellings of one date.
  static let quietCollationName = FunctionCatalog.internalName("same_time")

  static let ambiguousNote =
    "Text that looks like a time, such as '03/05/2026' or '1772712000', was compared as text, "
    + "because its spelling "
    + "is ambiguous or unknown. Rearrange it into a form such as '2026-03-05 12:00:00+01'."

  static let localMidnightNote =
    "The start of a local day, as from date_trunc() with a zone, was taken as a time in UTC, "
    + "which is "
    + "on another day or hour. For the local date, write date(x, 'Europe/Berlin')."

  static func register(on connection: SQLConnection) -> Int32 {
    let status = sqlite3_create_collation(connection.handle, quietCollationName, SQLITE_UTF8, nil) {
      TimeOrder.compareQuietly(
        RawBytes(start: $2, count: Int($1)), RawBytes(start: $4, count: Int($3)))
    }
    guard status == SQLITE_OK else { return status }
    return sqlite3_create_collation(
      connection.handle, collationName, SQLITE_UTF8, connection.pointer
    ) {
      owner, leftCount, left, rightCount, right in
      let left = RawBytes(start: left, count: Int(leftCount))
      let right = RawBytes(start: right, count: Int(rightCount))
      return TimeOrder.compare(left, right) {
        SQLConnection.from(owner).notes.insert($0)
      }
    }
  }

  /// Returns a negative number if `left` comes first, and zero if the two are equal.
  @inline(always)
  static func compare(_ left: RawBytes, _ right: RawBytes, warn: (String) -> Void = { _ in })
    -> Int32
  {
    let (first, second) = (TimeText(left), TimeText(right))
    if let first, let second {
      if (first.isLocalMidnight && !second.hasTimeOfDay)
        || (second.isLocalMidnight && !first.hasTimeOfDay)
      {
        warn(localMidnightNote)
      }
      let (one, other) = (
        (first.milliseconds, first.nanoseconds), (second.milliseconds, second.nanoseconds)
      )
      return one == other ? 0 : one < other ? -1 : 1
    }
    if (first == nil && TimeText.resemblesTime(left))
      || (second == nil && TimeText.resemblesTime(right))
    {
      warn(ambiguousNote)
    }
    guard first != nil || second != nil else { return compareBytes(left, right) }
    // Beside a time, other text with this many digits is likely one too.
    if case let other = first == nil ? left : right, other.count >= 8,
      other.count(where: { $0 &- 0x30 <= 9 }) >= 4
    {
      warn(ambiguousNote)
    }
    return withKey(left) { left in withKey(right) { compareBytes(left, $0) } }
  }

  private static func compareQuietly(_ left: RawBytes, _ right: RawBytes) -> Int32 {
    switch (TimeText(left)?.hasTimeOfDay == true, TimeText(right)?.hasTimeOfDay == true) {
    case (true, true): compare(left, right)
    case (false, false): compareBytes(left, right)
    case (let isTime, _): isTime ? -1 : 1
    }
  }

  /// Whether the value looks like a time but is ordered as plain text.
  @inline(always)
  static func isAmbiguous(_ value: SQLValue) -> Bool {
    guard case .text(let text) = value else { return false }
    return TimeText.resemblesTime(text) && TimeText(text) == nil
  }

  /// Calls `body` with text whose binary order is this order.
  static func withKey<Result>(_ text: RawBytes, _ body: (RawBytes) -> Result) -> Result {
    guard let time = TimeText(text) else { return body(text) }
    var key = Array(RFC3339.text(Timestamp(milliseconds: time.milliseconds)).utf8.dropLast())
    key += String(1_000_000 + time.nanoseconds).utf8.dropFirst()
    return key.withUnsafeBytes(body)
  }

  @inline(always)
  private static func compareBytes(_ left: RawBytes, _ right: RawBytes) -> Int32 {
    var order: Int32 = 0
    if let first = left.baseAddress, let second = right.baseAddress {
      order = memcmp(first, second, min(left.count, right.count))
    }
    return order != 0 ? order : Int32(clamping: left.count - right.count)
  }
}
