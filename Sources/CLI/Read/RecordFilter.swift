// The flags that select records by key and by content.
import ArgumentParser
import Glibc

struct FilterOptions: ParsableArguments {
  @Option(help: ArgumentHelp("Print only records with this key.", valueName: "KEY"))
  var key: String?
  @Option(
    name: .customLong("where"), parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      "Print only records that match this SQL condition, such as \"total > 100\".",
      valueName: "CONDITION"))
  var conditions: [String] = []
  @Option(
    name: .customLong("select"), parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      "Replace each value with these SQL expressions, such as \"id, total * 2 AS twice\".",
      valueName: "COLUMNS"))
  var projections: [String] = []
  @Option(
    help: ArgumentHelp(
      """
      Print only records whose value matches this extended regular expression (as in `grep -E`). \
      If you repeat the option, a record must match at least one pattern.
      """, valueName: "PATTERN"))
  var grep: [String] = []
  @Flag(name: [.short, .long], help: "Make --grep case-insensitive.")
  var ignoreCase = false

  var condition: String? { conditions.first }
  private var projection: String? { projections.first }

  func validate() throws { try FilterFlags.rejectRepeated(conditions, projections) }

  /// The settings for the options that the server applies.
  var readerSettings: PageFetcher.Settings {
    PageFetcher.Settings(key: key, condition: condition, projection: projection)
  }

  func filter(for output: OutputOptions) throws(CommandError) -> GrepFilter {
    Messages.ignored(
      ["--ignore-case": ignoreCase && grep.isEmpty], because: "it applies only to --grep")
    return GrepFilter(
      patterns: try grep.map { text throws(CommandError) in
        try TextPattern(text, ignoresCase: ignoreCase)
      }, matchesQuoted: !output.raw)
  }
}

/// Applies `--grep`. The server applies `--key`, `--where` and `--select` first.
struct GrepFilter {
  let patterns: [TextPattern]
  /// Whether a JSON string also matches in its quoted form, which is what the output shows without `--raw`.
  let matchesQuoted: Bool

  func matches(_ json: JSONSlice) -> Bool {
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
final class TextPattern {
  private var expression = regex_t()

  init(_ text: String, ignoresCase: Bool) throws(CommandError) {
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
