// The flags that set the SQL filter of a subscription or a destination connector.
import ArgumentParser
import Wire

struct FilterFlags: ParsableArguments {
  @Option(
    name: .customLong("where"), parsing: .unconditional,
    help: ArgumentHelp(
      """
      Deliver only records that match this SQL condition, such as "total > 100". Use `none` for no \
      condition.
      """, valueName: "CONDITION"))
  var condition: String?
  @Option(
    name: .customLong("select"), parsing: .unconditional,
    help: ArgumentHelp(
      """
      Replace each value with these SQL expressions, such as "id, total * 2 AS twice". Use `none` \
      for the original value.
      """, valueName: "COLUMNS"))
  var projection: String?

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
