// Parses and formats durations such as "500ms", "30s", "5m", "2h" and "7d".

public enum DurationText {
  private static let units: [(suffix: String, milliseconds: Int64)] = [
    ("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1),
  ]

  /// Parses an unsigned integer followed by a unit. Returns nil for other text, or if the milliseconds overflow
  /// `Int64`.
  public static func parse(_ text: String) -> Duration? {
    let digits = text.utf8.prefix { (UInt8(ascii: "0")...UInt8(ascii: "9")).contains($0) }
    let suffix = text[digits.endIndex...]
    guard let number = Int64(Substring(digits)),
      let unit = units.first(where: { $0.suffix == suffix })
    else { return nil }
    let (milliseconds, overflow) = number.multipliedReportingOverflow(by: unit.milliseconds)
    return overflow ? nil : .milliseconds(milliseconds)
  }

  /// Uses the largest unit that needs no fraction: 90 seconds are "90s", and 120 seconds are "2m". Fractions of a
  /// millisecond are dropped, and a negative duration is "0s".
  public static func format(_ duration: Duration) -> String {
    let (seconds, attoseconds) = duration.components
    let (scaled, overflow) = seconds.multipliedReportingOverflow(by: 1000)
    guard seconds >= 0, attoseconds >= 0 else { return "0s" }
    let milliseconds = overflow ? Int64.max : scaled &+ attoseconds / 1_000_000_000_000_000
    guard milliseconds > 0 else { return "0s" }
    let unit = units.first { milliseconds % $0.milliseconds == 0 }!
    return "\(milliseconds / unit.milliseconds)\(unit.suffix)"
  }
}

// MARK: - Units

extension Duration {
  /// Rounded towards zero.
  public var milliseconds: Int64 {
    let (seconds, attoseconds) = components
    return seconds * 1000 + attoseconds / 1_000_000_000_000_000
  }

  /// Rounded towards zero. Saturates at about 292 years.
  public var nanoseconds: Int64 {
    let (seconds, attoseconds) = components
    let (scaled, overflow) = seconds.multipliedReportingOverflow(by: 1_000_000_000)
    return overflow ? .max : scaled + attoseconds / 1_000_000_000
  }
}

extension Timestamp {
  public static func + (time: Timestamp, duration: Duration) -> Timestamp {
    Timestamp(milliseconds: time.milliseconds + duration.milliseconds)
  }

  /// Returns the time since `earlier`, which is negative if `earlier` is later.
  public static func - (time: Timestamp, earlier: Timestamp) -> Duration {
    .milliseconds(time.milliseconds - earlier.milliseconds)
  }
}
