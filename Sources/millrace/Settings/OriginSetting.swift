// Validates the entries of the setting `cors-origins`.
import Gateway

enum OriginSetting {
  /// No page has an origin with one of these schemes, so an entry with one is a mistake.
  private static let schemesWithoutPages: Set<Substring> = ["file", "ftp", "ws", "wss"]

  /// Accepts `*`, the origin of an app, and every http or https entry without a path. Earlier releases started with
  /// any of the latter, so an unsupported pattern among them causes only one of the `warnings`.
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
    if scheme != "http", scheme != "https", let reason = patternProblem(in: entry) {
      throw Setting.Rejection(reason: "\"\(entry)\" is not a valid origin pattern", hint: reason)
    }
  }

  /// Returns a message for each entry that passes `check` but allows no origin.
  static func warnings(about entries: [String]) -> [String] {
    entries.compactMap { entry in
      patternProblem(in: entry).map { "cors-origins: \(entry) is ignored. \($0)" }
    }
  }

  private static func patternProblem(in entry: String) -> String? {
    guard entry != "*", entry.contains("*") else { return nil }
    do throws(OriginPattern.Invalid) {
      _ = try OriginPattern(entry)
      return nil
    } catch {
      return error.reason
    }
  }

  /// Whether `text` is a URL scheme (RFC 3986 §3.1) that a page can have.
  private static func isScheme(_ text: Substring) -> Bool {
    text.first?.isLetter == true && !schemesWithoutPages.contains(text.lowercased()[...])
      && text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "+-.".contains($0)) }
  }
}
