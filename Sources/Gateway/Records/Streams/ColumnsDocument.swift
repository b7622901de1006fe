// Parses and builds the field `columns` of a stream.
import GatewayCore
import Wire

enum ColumnsDocument {
  private static let nameBytesMax = 255
  private static let metadataNames = ["_key", "_value", "_time", "_shard", "_offset", "_headers"]

  /// Returns nil unless a user has declared the columns.
  static func value(_ columns: StreamColumns?) -> JSONValue? {
    guard let columns, columns.rules != nil else { return nil }
    let all = columns.properties.map { name, schema in
      let details = schema["millrace"]
      var column: JSONObject = ["type": details?["type"] ?? .null]
      column["values"] = details?["labels"]
      for flag in ["required", "key"] where details?[flag] == true { column[flag] = true }
      return (name, JSONValue.object(column))
    }
    return .object(JSONObject(all))
  }

  /// - Parameter patched: The stream that a PATCH changes.
  static func changes(in body: JSONFields, patching patched: Stream?) throws(Problem)
    -> Field<JSONObject?>
  {
    if body["columns"] == .null { return .set(nil) }
    guard let columns = try body.object("columns", known: nil) else { return .absent }
    let current = value(patched?.spec.columns)
    var (changes, names) = (JSONObject(), Set(current?.asObject?.names ?? []))
    try columns.forEach { name, change, pointer throws(Problem) in
      if change == .null, patched != nil {
        names.remove(name)
        return changes[name] = .some(.null)
      }
      guard names.insert(name).inserted == false || names.count <= RecordRules.columnsMax else {
        throw JSONFields.badValue(
          "/columns", "a stream can have at most \(RecordRules.columnsMax) columns.")
      }
      let patch = change.asString == nil ? change : ["type": change]
      changes[name] = try schema(of: name, (current?[name] ?? [:]).merging(patch), at: pointer)
    }
    return .set(changes.isEmpty && patched == nil ? nil : changes)
  }

  private static func schema(of name: String, _ value: JSONValue, at pointer: String)
    throws(Problem) -> JSONValue
  {
    guard (1...nameBytesMax).contains(name.utf8.count), !metadataNames.contains(name),
      !name.hasPrefix(DeclaredColumn.changeFieldPrefix)
    else {
      throw JSONFields.badValue(
        pointer,
        "a column's name must have 1 to \(nameBytesMax) bytes, and must not be that of a record's "
          + "metadata, such as _key or _ab_cdc_deleted_at.")
    }
    let fields = try JSONFields(value, at: pointer, known: ["type", "required", "key", "values"])
    guard let type = try fields.text("type").flatMap({ FieldType($0.asciiLowercased) }) else {
      throw JSONFields.badValue(
        pointer,
        "the type must be \(FieldType.named.map(\.key).joined(separator: ", ")), or numeric with "
          + "a precision and a scale, as in numeric(10,2).")
    }
    var column = DeclaredColumn(name: name, scale: type.scale, type: type.name)
    column.labels = fields["values"]?.asTexts ?? []
    column.isKey = try fields.flag("key") ?? false
    column.hasManySpellings = type == .timestamp || type == .timestamptz
    guard type == .enumeration ? !column.labels.isEmpty : fields["values"] == nil,
      Set(column.labels).count == column.labels.count
    else {
      throw JSONFields.badValue(
        pointer, "the type enum, and no other, needs `values`: different strings in their order.")
    }
    guard
      !column.isKey
        || type != .json && !column.hasManySpellings && SQLType(column) != .number
    else {
      throw JSONFields.badValue(
        pointer, "a key cannot have the type \(type.name), because its values have many spellings.")
    }
    var (schema, details) = (SQLType(column).jsonSchema, column.details)
    details["required"] = .bool(try fields.flag("required") == true && !column.isKey)
    schema["millrace"] = .object(details)
    return .object(schema)
  }
}
