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
