// Parses the durations, sizes and stream positions that flags accept, and converts them to the API's forms.
import Wire

package enum DurationArgument {
  /// Accepts the API's units, weeks (`1w`) and sums (`1h30m`).
  package static func parse(_ text: String) -> Duration? {
    var rest = text[...]
    var total: Int64 = 0
    repeat {
      let digits = rest.prefix(while: \.isNumber)
      let unit = rest.dropFirst(digits.count).prefix(while: \.isLetter)
      rest = rest.dropFirst(digits.count + unit.count)
      guard let part = DurationText.parse(String(digits) + (unit == "w" ? "d" : String(unit))),
        part < .seconds(1 << 40)
      else { return DurationText.parse(text) }
      total += part.milliseconds * (unit == "w" ? 7 : 1)
    } while !rest.isEmpty && total < 1 << 60
    return rest.isEmpty ? .milliseconds(total) : nil
  }

  /// The API field for a duration flag. Invalid text is passed on, so that the server reports it.
  package static func json(_ text: String) -> JSONValue {
    guard DurationText.parse(text) == nil, let duration = parse(text) else { return .string(text) }
    return .string(DurationText.format(duration))
  }
}

package enum SizeArgument {
  private static let units: [String: Int] = [
    "b": 1, "kb": 1000, "mb": 1_000_000, "gb": 1_000_000_000, "tb": 1_000_000_000_000,
    "kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40,
  ]

  /// The number of bytes in a size such as `500`, `10GB` or `1.5GiB`.
  static func parse(_ text: String) -> Int? {
    if let bytes = Int(text) { return bytes }
    let digits = text.prefix { $0.isNumber || $0 == "." }
    let unit = text.dropFirst(digits.count).drop { $0 == " " }.lowercased()
    guard let number = Double(digits), let scale = units[unit] else { return nil }
    return Int(exactly: (number * Double(scale)).rounded())
  }

  /// The API field for a size flag. Plain numbers and invalid text are passed on, so that the server checks them.
  package static func json(_ text: String) -> JSONValue {
    guard Int(text) == nil, let bytes = parse(text) else { return .string(text) }
    return .string(String(bytes))
  }
}

package enum PositionArgument {
  /// Converts a timestamp, a date or a relative time such as `10m` to the API's `@TIMESTAMP`.
  package static func time(_ text: String, _ flag: String) throws(CommandError) -> String {
    if let ago = DurationArgument.parse(text) {
      let milliseconds = max(0, Clock.today.milliseconds - ago.milliseconds)
      return "@" + RFC3339.text(Timestamp(milliseconds: milliseconds))
    }
    let time = text.hasPrefix("@") ? String(text.dropFirst()) : text
    guard let timestamp = RFC3339.parse(time) ?? RFC3339.parse("\(time)T00:00:00Z") else {
      throw CommandError(
        "\(flag): \"\(text)\" is not a valid duration or timestamp",
        hint: "Use a value such as 10m, 2h, 7d, 2026-01-01 or 2026-01-01T12:00:00Z.",
        code: ExitCodes.usage)
    }
    return "@" + RFC3339.text(timestamp)
  }

  /// Converts `earliest`, `tail`, `latest` or a time to the API's form.
  /// - Parameter alternatives: other forms that the flag accepts, for the error message.
  package static func parse(_ text: String, _ flag: String, or alternatives: String = "")
    throws(CommandError)
    -> String
  {
    if text == "earliest" { return text }
    if text == "tail" || text == "latest" { return "tail" }
    if let time = try? time(text, flag) { return time }
    throw CommandError(
      "\(flag): \"\(text)\" is not a valid position",
      hint: "Use earliest, latest, \(alternatives)a relative time such as 2h, or a timestamp "
        + "with a time zone such as 2026-01-01T12:00:00Z.")
  }

  /// Like `parse`, but also accepts an offset or a negative count.
  package static func start(_ text: String) throws(CommandError) -> String {
    if UInt64(text.hasPrefix("-") ? text.dropFirst() : text[...]) != nil { return text }
    return try parse(text, "--from", or: "an offset, a negative count such as -100, ")
  }
}
