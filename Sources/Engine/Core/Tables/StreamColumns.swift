// The columns that a source has declared for a stream.
import Wire

package struct StreamColumns: Sendable, Equatable {
  /// More than PostgreSQL and MySQL allow in a table.
  private static let countMax = 4096
  private static let formerMax = 256
  /// SQL treats a decimal without a fixed scale like MySQL's widest, `DECIMAL(65, 30)`.
  private static let anyScale: Int64 = 30

  /// The JSON Schema of each column, in the order of the source's table.
  package private(set) var properties: JSONObject
  /// The columns that were renamed or dropped, the latest last.
  package private(set) var former: [String] = []

  /// Takes the properties of a JSON Schema, without the fields of change data capture. Returns nil if it has none.
  package init?(schema: JSONValue?, following earlier: StreamColumns?) {
    let all = (schema?["properties"]?.asObject ?? [:]).filter { !$0.0.hasPrefix("_ab_cdc_") }
    guard (1...Self.countMax).contains(all.count) else { return nil }
    properties = JSONObject(all.map { ($0.0, $0.1) })
    let names = Set(properties.names)
    let known = earlier.map { $0.former + $0.properties.names } ?? []
    former = known.filter { !names.contains($0) }.suffix(Self.formerMax)
  }

  package var declared: [DeclaredColumn] {
    properties.map { name, schema in
      let details = schema["millrace"]
      let scale = details?["any_scale"] == true ? Self.anyScale : details?["scale"]?.asInteger
      var column = DeclaredColumn(
        name: name, scale: scale.flatMap { (0...1000).contains($0) ? Int($0) : nil },
        ignoresCase: details?["ignores_case"] == true)
      column.type = details?["base_type"]?.asString ?? details?["type"]?.asString
      column.labels = details?["labels"]?.asTexts ?? []
      column.isKey = details?["key"] == true
      return column
    }
  }

  var hasDatabaseTypes: Bool { properties.first { _ in true }?.1["millrace"] != nil }

  /// Each column's name with the source's name for its type, or else with its JSON type.
  package var types: [(name: String, type: String?)] {
    properties.map { name, schema in
      let types = schema["type"]?.asTexts ?? schema["type"]?.asString.map { [$0] } ?? []
      return (name, schema["millrace"]?["type"]?.asString ?? types.first { $0 != "null" })
    }
  }

  var stored: JSONValue { ["properties": .object(properties), "former": .texts(former)] }

  init?(stored: JSONValue) {
    guard let properties = stored["properties"]?.asObject, let former = stored["former"]?.asTexts
    else { return nil }
    (self.properties, self.former) = (properties, former)
  }
}

extension Stream {
  /// What a statement knows about the stream when it reads it under `name`, which may end in `$history`.
  package func declaration(as name: String) -> DeclaredTable {
    let readsRows = rows != nil && !name.hasSuffix(HistoryName.suffix)
    let schema = view?.spec.settings["storage"]?["schema"]?.asString.flatMap {
      try? JSONValue.parse($0)
    }
    let columns = spec.columns ?? StreamColumns(schema: schema, following: nil)
    var declared = DeclaredTable(name: name, columns: columns?.declared ?? [])
    for index in declared.columns.indices where !readsRows { declared.columns[index].isKey = false }
    declared.hasSeveralShards = !readsRows && shards.count > 1
    return declared
  }
}
