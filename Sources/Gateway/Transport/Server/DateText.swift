// Formats and parses HTTP dates (RFC 9110 §5.6.7).
import Glibc
import Wire

package enum DateText {
  /// Returns a line such as `date: Sun, 06 Nov 1994 08:49:37 GMT`, including its CRLF.
  static func headerLine(_ text: String) -> [UInt8] { Array("date: \(text)\r\n".utf8) }

  static func text(secondsSince1970 seconds: Int) -> String {
    let days = Int((Double(seconds) / 86_400).rounded(.down))
    let second = seconds - days * 86_400
    let date = CivilDate(days: Int64(days))
    let weekday = weekdays[((days + 4) % 7 + 7) % 7]
    let time = "\(two(second / 3600)):\(two(second / 60 % 60)):\(two(second % 60))"
    return
      "\(weekday), \(two(Int(date.day))) \(months[Int(date.month) - 1]) \(date.year) \(time) GMT"
  }

  static func now() -> Int { time(nil) }

  /// Returns seconds since 1970, or nil unless `text` has one of the three standard forms:
  /// `Sun, 06 Nov 1994 08:49:37 GMT`, `Sunday, 06-Nov-94 08:49:37 GMT`, `Sun Nov  6 08:49:37 1994`.
  package static func parse(_ text: String) -> Int? {
    var tokens = text.split { $0 == " " || $0 == "," || $0 == "-" }.map(String.init)
    guard tokens.count >= 5, let weekday = tokens.first, weekday.count >= 3 else { return nil }
    tokens.removeFirst()
    if tokens.count == 4, tokens[0].count == 3 {  // The asctime form has the year last.
      tokens = [tokens[1], tokens[0], tokens[3], tokens[2], "GMT"]
    }
    guard tokens.count == 5, tokens[4] == "GMT", let day = Int(tokens[0]),
      let month = months.firstIndex(of: tokens[1]), let year = year(tokens[2])
    else { return nil }
    let date = "\(year)-\(two(month + 1))-\(two(day))T\(tokens[3])Z"
    return RFC3339.parse(date).map { Int($0.milliseconds / 1000) }
  }

  /// Expands a two-digit year to one from 1970 to 2069.
  private static func year(_ text: String) -> String? {
    switch text.utf8.count {
    case 4: return text
    case 2: return Int(text).map { String($0 < 70 ? 2000 + $0 : 1900 + $0) }
    default: return nil
    }
  }

  private static let weekdays = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"]
  private static let months = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
  ]

  private static func two(_ number: Int) -> String { number < 10 ? "0\(number)" : "\(number)" }
}
