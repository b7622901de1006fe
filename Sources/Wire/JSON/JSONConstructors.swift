// Builds JSON values from numbers, times and durations.

extension JSONValue {
  package static func int(_ number: Int) -> JSONValue { .integer(Int64(number)) }
  package static func time(_ time: Timestamp) -> JSONValue { .string(RFC3339.text(time)) }
  package static func duration(_ duration: Duration) -> JSONValue {
    .string(DurationText.format(duration))
  }

  /// Returns an object of strings, sorted by name.
  package static func strings(_ members: some Sequence<(key: String, value: String)>) -> JSONValue {
    .object(JSONObject(members.ordered { $0.key < $1.key }.map { ($0.key, .string($0.value)) }))
  }
}
