// An order of text in which times sort by the instant that they denote, whatever their spelling and offset.
import CSQLite
import Glibc
import NIOCore
import Wire

/// A time takes the place of its text in UTC with nine decimals. Other text keeps its binary order.
enum TimeOrder {
  static let collationName = FunctionCatalog.internalName("time")

  static let ambiguousNote =
    "Text that looks like a time, such as '03/05/2026', was compared as text, because its spelling "
    + "is ambiguous or unknown. Rearrange it into a form such as '2026-03-05 12:00:00+01'."

  static func register(on connection: SQLConnection) -> Int32 {
    sqlite3_create_collation(connection.handle, collationName, SQLITE_UTF8, connection.pointer) {
      owner, leftCount, left, rightCount, right in
      let left = RawBytes(start: left, count: Int(leftCount))
      let right = RawBytes(start: right, count: Int(rightCount))
      return TimeOrder.compare(left, right) {
        SQLConnection.from(owner).notes.insert(TimeOrder.ambiguousNote)
      }
    }
  }

  /// Returns a negative number if `left` comes first, and zero if the two are equal.
  @inline(always)
  static func compare(_ left: RawBytes, _ right: RawBytes, ambiguous: () -> Void = {}) -> Int32 {
    let (first, second) = (TimeText(left), TimeText(right))
    if let first, let second {
      let (one, other) = (
        (first.milliseconds, first.nanoseconds), (second.milliseconds, second.nanoseconds)
      )
      return one == other ? 0 : one < other ? -1 : 1
    }
    if (first == nil && TimeText.resemblesTime(left))
      || (second == nil && TimeText.resemblesTime(right))
    {
      ambiguous()
    }
    guard first != nil || second != nil else { return compareBytes(left, right) }
    return withKey(left) { left in withKey(right) { compareBytes(left, $0) } }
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
