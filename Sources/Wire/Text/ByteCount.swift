// Sizes in bytes as text.

/// Parses and formats sizes such as "4MiB".
public enum ByteCount {
  private static let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)]

  public static func parse(_ text: String) -> Int? {
    for (unit, scale) in units where text.hasSuffix(unit) {
      guard let count = Int(text.dropLast(unit.count)), count >= 0 else { return nil }
      let (bytes, overflows) = count.multipliedReportingOverflow(by: scale)
      return overflows ? nil : bytes
    }
    return Int(text).flatMap { $0 >= 0 ? $0 : nil }
  }

  /// Uses the largest unit that needs no fraction.
  public static func format(_ bytes: Int) -> String {
    for (unit, scale) in units where bytes >= scale && bytes % scale == 0 {
      return "\(bytes / scale)\(unit)"
    }
    return String(bytes)
  }
}
