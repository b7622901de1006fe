// The columns that a source, a user or a view has declared for a stream.
import Wire

package struct StreamColumns: Sendable, Equatable {
  /// More than PostgreSQL and MySQL allow in a table.
  private static let countMax = 4096
  private static let formerMax = 256

  /// The JSON Schema of each column, in the order of the source's table.
  package let properties: JSONObject
  /// The columns that were renamed or dropped, the latest last.
  package let former: [String]
  package let declared: [DeclaredColumn]
  /// Set if a user has declared the columns, so that appends must fit them.
  package let rules: RecordRules?

  private init(properties: JSONObject, former: [String]) {
    (self.properties, self.former) = (properties, former)
    declared = properties.map(DeclaredColumn.init)
    // Only the columns of users say whether they are required.
    let flags = properties.compactMap { $1["millrace"]?["required"]?.asBool }
    let required = Set(zip(properties.names, flags).filter(\.1).map(\.0))
    let isChecked = flags.count == properties.count && flags.count <= RecordRules.columnsMax
    rules = isChecked ? RecordRules(declared, required: required) : nil
  }

  /// Takes the properties of a JSON Schema, without the fields of change data capture. Returns nil if it has none.
  package init?(schema: JSONValue?, following earlier: StreamColumns?) {
    let all = (schema?["properties"]?.asObject ?? [:]).filter {
      !$0.0.hasPrefix(DeclaredColumn.changeFieldPrefix)
    }
    guard (1...Self.countMax).contains(all.count) else { return nil }
    let names = Set(all.map(\.name))
    let known = earlier.map { $0.former + $0.properties.names } ?? []
    self.init(
      properties: JSONObject(all.map { ($0.0, $0.1) }),
      former: known.filter { !names.contains($0) }.suffix(Self.formerMax))
  }

  /// Applies a user's changes, each of which is the JSON Schema of a column or null. They replace a source's columns.
  package init?(_ earlier: StreamColumns?, changes: JSONObject) {
    var properties = earlier?.rules == nil ? [:] : earlier?.properties ?? [:]
    for (name, schema) in changes { properties[name] = schema.isNull ? .none : .some(schema) }
    self.init(schema: ["properties": .object(properties)], following: earlier)
  }

  package static func == (left: Self, right: Self) -> Bool {
    left.properties == right.properties && left.former == right.former
  }

  /// False for the schema of a third-party source, which may omit fields.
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
    guard let properties = stored["properties"]?.asObject, !properties.isEmpty,
      let former = stored["former"]?.asTexts
    else { return nil }
    self.init(properties: properties, former: former)
  }
}

extension ContinuousQuery {
  /// See `BoundStatement.resultSchema`.
  var resultSchema: JSONValue? {
    spec.settings["storage"]?["schema"]?.asString.flatMap { try? JSONValue.parse($0) }
  }
}

extension Stream {
  /// What a statement knows about the stream when it reads it under `name`, which may end in `$history`.
  package func declaration(as name: String) -> DeclaredTable {
    let readsRows = rows != nil && !name.hasSuffix(HistoryName.suffix)
    var declared = DeclaredTable(name: name, columns: columns?.declared ?? [])
    for index in declared.columns.indices where !readsRows { declared.columns[index].isKey = false }
    declared.hasSeveralShards = !readsRows && shards.count > 1
    declared.isComplete = hasCompleteColumns
    return declared
  }

  /// See `FilterSpec.table`.
  package var filterTable: DeclaredTable? { columns == nil ? nil : declaration(as: name) }
}
