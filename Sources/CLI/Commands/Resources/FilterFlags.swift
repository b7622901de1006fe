// The flags that set the SQL filter of a subscription or a destination connector.
import ArgumentParser
import Wire

struct FilterFlags: ParsableArguments {
  @Option(
    name: .customLong("where"), parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      """
      Deliver only records that match this SQL condition, such as "total > 100". Use `none` for no \
      condition.
      """, valueName: "CONDITION"))
  var conditions: [String] = []
  @Option(
    name: .customLong("select"), parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      """
      Replace each value with these SQL expressions, such as "id, total * 2 AS twice". Use `none` \
      for the original value.
      """, valueName: "COLUMNS"))
  var projections: [String] = []

  private var condition: String? { conditions.first }
  private var projection: String? { projections.first }

  func validate() throws {
    try Self.rejectRepeated(conditions, projections)
    for case (let flag, let text?) in [("--where", condition), ("--select", projection)]
    where text.allSatisfy(\.isWhitespace) {
      throw ValidationError("\(flag) is empty. Pass a SQL expression, or `none` for no expression.")
    }
  }

  /// The parser would otherwise keep only the last value, and the result would silently include too many records.
  static func rejectRepeated(_ conditions: [String], _ projections: [String]) throws {
    if conditions.count > 1 {
      throw ValidationError("--where can be used only once. Join the conditions with AND or OR.")
    }
    if projections.count > 1 {
      throw ValidationError("--select can be used only once. Separate the columns with commas.")
    }
  }

  /// The request fields for the flags that were given.
  var fields: JSONObject {
    var fields = JSONObject()
    for case (let name, let text?) in [("where", condition), ("select", projection)] {
      fields[name] = .some(text == "none" ? .null : .string(text))
    }
    return fields
  }

  /// Runs a request with these flags, and points to the position of a SQL error.
  func explainingErrors<Value>(_ request: () throws(CommandError) -> Value) throws(CommandError)
    -> Value
  {
    do {
      return try request()
    } catch {
      throw error.pointing(into: ["where": condition, "select": projection])
    }
  }
}
