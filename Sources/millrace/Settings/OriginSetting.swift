// Validates the entries of the setting `cors-origins`.
import Gateway

enum OriginSetting {
  /// No page has an origin with one of these schemes, so an entry with one is a mistake.
  private static let schemesWithoutPages: Set<Substring> = ["file", "ftp", "ws", "wss"]

  /// Accepts `*`, an origin such as that of a web page or an app, and a pattern of origins.
  static func check(_ entry: String) throws(Setting.Rejection) {
    if entry == "*" { return }
    let scheme = entry.prefix { $0 != ":" }
    let host = entry.dropFirst(scheme.count + "://".count)
    guard isScheme(scheme), entry.hasPrefix("\(scheme)://"), !host.isEmpty, !host.contains("/")
    else {
      throw Setting.Rejection(
        reason: "\"\(entry)\" is not a valid origin",
        hint: "Use a scheme and host without a path, such as https://app.example.org, "
          + "https://*.example.org or capacitor://localhost.")
    }
    guard entry.contains("*") else { return }
    do throws(OriginPattern.Invalid) {
      _ = try OriginPattern(entry)
    } catch {
      throw Setting.Rejection(
        reason: "\"\(entry)\" is not a valid origin pattern", hint: error.reason)
    }
  }

  /// Whether `text` is a URL scheme (RFC 3986 §3.1) that a page can have.
  private static func isScheme(_ text: Substring) -> Bool {
    text.first?.isLetter == true && !schemesWithoutPages.contains(text.lowercased()[...])
      && text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "+-.".contains($0)) }
  }
}
