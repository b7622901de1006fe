// Reads the nonstandard headers with which services state the pause after a 429 response.
import Glibc

enum RateLimitHeaders {
  /// Returns nil if the standard meaning of `Retry-After` applies, or if no header states a pause.
  static func pause(_ header: (String) -> String?) -> Duration? {
    func number(_ name: String) -> Double? {
      header(name).flatMap { Double($0) }.flatMap { (0...1e14).contains($0) ? $0 : nil }
    }
    if let milliseconds = number("x-ms-retry-after-ms") ?? number("retry-after-ms") {
      return .milliseconds(milliseconds)
    }
    let reset = number("x-ratelimit-reset-after")
    guard header("retry-after") != nil else {
      let stated = reset ?? (number("ratelimit-reset") ?? number("x-ratelimit-reset")).map(seconds)
      return stated.map { .seconds($0) }
    }
    guard let stated = number("retry-after") else { return nil }
    // Discord's URLs without an API version count Retry-After in milliseconds.
    if let reset, stated > 100 * reset { return .seconds(max(reset, stated / 1000)) }
    return .seconds(stated)
  }

  /// A reset is a number of seconds, or a Unix time in seconds or milliseconds.
  private static func seconds(untilReset value: Double) -> Double {
    value < 1e9 ? value : max(1, (value < 1e12 ? value : value / 1000) - Double(time(nil)))
  }
}
