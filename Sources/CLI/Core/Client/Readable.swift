// Formats numbers, sizes and durations for people to read.
import Glibc
import Wire

package enum Readable {
  /// "1,234,567"
  package static func number(_ number: Int) -> String {
    var text = ""
    for (index, digit) in String(number.magnitude).reversed().enumerated() {
      if index > 0, index % 3 == 0 { text.append(",") }
      text.append(digit)
    }
    return (number < 0 ? "-" : "") + String(text.reversed())
  }

  /// "1 record", "2,000 records"
  package static func count(_ count: Int, _ noun: String) -> String {
    "\(number(count)) \(noun)\(count == 1 ? "" : "s")"
  }

  /// "940 B", "1.2 GB"
  package static func bytes(_ count: Int) -> String {
    var value = Double(count)
    guard value >= 1000 else { return "\(count) B" }
    var unit = 0
    let units = ["kB", "MB", "GB", "TB", "PB"]
    value /= 1000
    while value >= 999.95, unit < units.count - 1 {
      value /= 1000
      unit += 1
    }
    let tenths = Int((value * 10).rounded())
    return "\(tenths / 10).\(tenths % 10) \(units[unit])"
  }

  /// "45 s", "3 min 20 s", "2 h 5 min", "3 d 4 h"
  package static func time(_ duration: Duration) -> String {
    let seconds = Int(max(0, duration.milliseconds + 500) / 1000)
    let parts = [
      (seconds / 86400, "d"), (seconds / 3600 % 24, "h"), (seconds / 60 % 60, "min"),
      (seconds % 60, "s"),
    ]
    guard let first = parts.firstIndex(where: { $0.0 > 0 }) else { return "0 s" }
    return parts[first...].prefix(2).filter { $0.0 > 0 }.map { "\($0.0) \($0.1)" }
      .joined(separator: " ")
  }
}

extension JSONValue {
  /// The value as text for a table cell. Null is empty.
  package var displayText: String {
    switch self {
    case .null: ""
    case .string(let text): text
    case .bool(let value): value ? "yes" : "no"
    case .integer(let number): String(number)
    case .array(let elements): elements.map(\.displayText).joined(separator: ", ")
    case .object(let object):
      object.map { "\($0.name)=\($0.value.displayText)" }.joined(separator: ", ")
    case .real: text()
    }
  }

  /// Looks up a dotted path such as `retention.age`.
  package func at(_ path: String) -> JSONValue? {
    path.split(separator: ".").reduce(self as JSONValue?) { $0?[String($1)] }
  }
}

extension FileFault {
  package var displayText: String {
    switch self {
    case .system(_, let code): String(cString: strerror(code))
    case .tooLarge: "the file is too large"
    }
  }
}
