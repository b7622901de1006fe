// What records, names and columns mean to a table, which consists of the latest record of each key.

/// A column that a source or a user has declared for a stream.
package struct DeclaredColumn: Sendable, Hashable {
  /// SQL treats a decimal without a fixed scale like MySQL's widest, `DECIMAL(65, 30)`.
  package static let anyScale = 30
  /// Starts the names of the fields that change data capture adds to a row.
  package static let changeFieldPrefix = "_ab_cdc_"

  package var name: String
  /// The number of digits after the point, if the column is a decimal.
  package var scale: Int?
  /// Whether the source compares the column's text without case.
  package var ignoresCase: Bool
  /// The source database's name for the type, or for the base type of a domain.
  package var type: String?
  /// The values of an enum, in their order.
  package var labels: [String] = []
  /// Whether the column is part of the key that identifies the input's rows.
  package var isKey = false
  /// Whether equal times can have different texts, as in the records that users append.
  package var hasManySpellings = false

  package init(name: String, scale: Int? = nil, ignoresCase: Bool = false, type: String? = nil) {
    (self.name, self.scale, self.ignoresCase, self.type) = (name, scale, ignoresCase, type)
  }

  /// Reads a property of a JSON Schema, whose member `millrace` has the details.
  package init(name: String, schema: JSONValue) {
    let details = schema["millrace"]
    let scale = details?["scale"]?.asInteger.flatMap { (0...1000).contains($0) ? Int($0) : nil }
    self.init(
      name: name, scale: details?["any_scale"] == true ? Self.anyScale : scale,
      ignoresCase: details?["ignores_case"] == true,
      type: details?["base_type"]?.asString ?? details?["type"]?.asString)
    labels = details?["labels"]?.asArray?.compactMap(\.asString) ?? []
    isKey = details?["key"] == true
    hasManySpellings = details?["any_spelling"] == true
  }

  /// Whether the column is a decimal whose type allows more than the 15 digits that a real holds.
  package var mayBeLong: Bool {
    let precision = type?.drop { $0 != "(" }.dropFirst().prefix(while: \.isNumber)
    return scale != nil && precision.flatMap { Int($0) } ?? .max > 15
  }

  /// The member `millrace` of the column's JSON Schema.
  package var details: JSONObject {
    var details = JSONObject()
    if let type { details["type"] = .string(type) }
    if let scale {
      let isFixed = scale != Self.anyScale || type?.contains("(") == true
      details[isFixed ? "scale" : "any_scale"] = .some(isFixed ? .int(scale) : true)
    }
    if ignoresCase { details["ignores_case"] = true }
    if !labels.isEmpty { details["labels"] = .array(labels.map(JSONValue.string)) }
    if isKey { details["key"] = true }
    if hasManySpellings { details["any_spelling"] = true }
    return details
  }
}

/// The declared columns of one table of a statement.
package struct DeclaredTable: Sendable, Hashable {
  /// The name that the statement uses.
  package var name: String
  package var columns: [DeclaredColumn]
  /// Whether it is a plain stream whose records are not all in one shard.
  package var hasSeveralShards = false
  /// Whether it has no other columns, so that naming one is an error.
  package var isComplete = false

  package init(name: String, columns: [DeclaredColumn]) {
    (self.name, self.columns) = (name, columns)
  }
}

/// A statement reads all retained records of the table or view `orders` as `orders$history`.
package enum HistoryName {
  package static let suffix = "$history"

  /// Returns the stream that a name in a statement refers to.
  package static func stream(of table: String) -> String {
    table.hasSuffix(suffix) ? String(table.dropLast(suffix.count)) : table
  }
}

extension RecordView {
  private static let marker = JSONPointer(tokens: ["_ab_cdc_deleted_at"])

  /// Whether a table can take the record. It rejects records without a key, and those that are not JSON.
  package var fitsTable: Bool { key != nil && contentType == nil }

  /// Whether the record is `null` and has a key, which deletes that key from a table.
  package var isTombstone: Bool { fitsTable && value.first == UInt8(ascii: "n") }

  /// Whether the record removes its key from a table, and from any reader that mirrors the stream.
  package var deletesKey: Bool { isTombstone || fitsTable && deleteMarker == true }

  /// Whether the delete marker of change data capture is set, or nil if the record does not have that field.
  package var deleteMarker: Bool? {
    guard contentType == nil else { return nil }
    return JSONScanner.locate(Self.marker, in: value).map {
      value[$0.lowerBound] != UInt8(ascii: "n")
    }
  }
}
