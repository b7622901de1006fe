// Matches records against the patterns of `--grep`.
import ArgumentParser
import Glibc

/// Applies `--grep`. The server applies `--key`, `--where` and `--select` first.
package struct GrepFilter {
  package let patterns: [TextPattern]
  /// Whether a JSON string also matches in its quoted form, which is what the output shows without `--raw`.
  package let matchesQuoted: Bool

  package init(patterns: [TextPattern], matchesQuoted: Bool) {
    self.patterns = patterns
    self.matchesQuoted = matchesQuoted
  }

  package func matches(_ json: JSONSlice) -> Bool {
    // The printer reports an invalid record.
    guard !patterns.isEmpty, let record = StoredRecord(json) else { return true }
    guard case .json(let value) = record.value else {
      return matches(String(decoding: record.bytes, as: UTF8.self))
    }
    if value.isString, matches(value.text) { return true }
    return (matchesQuoted || !value.isString) && matches(record.text ?? "")
  }

  private func matches(_ text: String) -> Bool { patterns.contains { $0.matches(text) } }
}

/// A POSIX extended regular expression.
package final class TextPattern {
  private var expression = regex_t()

  package init(_ text: String, ignoresCase: Bool) throws(CommandError) {
    // Patterns match characters rather than bytes, whatever the user's locale is.
    setlocale(LC_CTYPE, "C.UTF-8")
    let flags = REG_EXTENDED | REG_NOSUB | (ignoresCase ? REG_ICASE : 0)
    let code = regcomp(&expression, text, flags)
    guard code == 0 else {
      var buffer = [CChar](repeating: 0, count: 200)
      regerror(code, &expression, &buffer, buffer.count)
      let reason = String(
        decoding: buffer.prefix { $0 != 0 }.map(UInt8.init(bitPattern:)), as: UTF8.self)
      throw CommandError(
        "--grep: \(text) is not a valid regular expression: \(reason)",
        hint: "To match a special character literally, escape it with a backslash: \\(, \\[, \\+",
        code: ExitCodes.usage)
    }
  }

  deinit { regfree(&expression) }

  func matches(_ text: String) -> Bool {
    guard text.utf8.contains(0) else { return regexec(&expression, text, 0, nil, 0) == 0 }
    // `regexec` stops at a NUL.
    return text.utf8.split(separator: 0).contains { matches(String(decoding: $0, as: UTF8.self)) }
  }
}
