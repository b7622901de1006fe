// Selects fields of records for `--csv` and `--template`.
import Wire

/// A part of a record, such as `key`, `value.user.id` or `headers.trace`.
enum RecordField {
  case stream, shard, offset, timestamp, key, contentType, headers
  case header(String)
  case value(path: [String])

  static let names =
    "stream, shard, offset, timestamp, key, content_type, headers, headers.NAME, value and "
    + "value.FIELD"

  init(_ name: Substring, flag: String) throws(CommandError) {
    switch name {
    case "stream": self = .stream
    case "shard": self = .shard
    case "offset": self = .offset
    case "timestamp": self = .timestamp
    case "key": self = .key
    case "content_type": self = .contentType
    case "headers": self = .headers
    case _ where name.hasPrefix("headers."): self = .header(String(name.dropFirst(8)))
    case _ where name == "value" || name.hasPrefix("value."):
      self = .value(path: name.split(separator: ".").dropFirst().map(String.init))
    default:
      throw CommandError(
        "\(flag): \"\(name)\" is not a field of a record", hint: "The fields are \(Self.names).",
        code: ExitCodes.usage)
    }
  }

  /// The field's text, with JSON strings unquoted. Returns nil if the record does not have the field.
  func content(of record: StoredRecord, in stream: String) -> (bytes: [UInt8], json: JSONSlice?)? {
    let text: String?
    switch self {
    case .stream: text = stream
    case .shard: text = String(record.shard)
    case .offset: text = String(record.offset)
    case .timestamp: text = record.time
    case .key: text = record.key
    case .contentType: text = record.contentType
    case .headers: text = record.headers.isEmpty ? nil : record.headersJSON
    case .header(let name): text = record.headers.first { $0.name == name }?.value
    case .value(let path):
      guard case .json(let value) = record.value else {
        return path.isEmpty ? (record.bytes, nil) : nil
      }
      let found = path.reduce(value as JSONSlice?) { parent, name in
        parent?[name] ?? Int(name).flatMap { $0 < 0 ? nil : parent?.elements?.dropFirst($0).first }
      }
      // A null field is an empty cell, as `millrace append` reads it.
      return found.map { (!path.isEmpty && $0.source == "null" ? [] : $0.raw, $0) }
    }
    return text.map { (Array($0.utf8), nil) }
  }
}

/// A line of text with `{FIELD}` placeholders.
struct RecordTemplate {
  private var parts: [(literal: [UInt8], field: RecordField?)] = []

  init(_ template: String) throws(CommandError) {
    let escapes = ["{{": "{", "}}": "}", "\\t": "\t", "\\n": "\n", "\\\\": "\\"]
    var rest = template[...]
    var literal = ""
    while let first = rest.first {
      if let escaped = escapes[String(rest.prefix(2))] {
        literal += escaped
        rest = rest.dropFirst(2)
      } else if first == "{", let end = rest.firstIndex(of: "}") {
        let field = try RecordField(rest[..<end].dropFirst(), flag: "--template")
        parts.append((Array(literal.utf8), field))
        literal = ""
        rest = rest[end...].dropFirst()
      } else if first == "{" || first == "}" {
        throw CommandError(
          "--template has an unmatched \(first)",
          hint: "Write a field as {key}, and a literal brace as {{ or }}.", code: ExitCodes.usage)
      } else {
        literal.append(rest.removeFirst())
      }
    }
    guard !parts.isEmpty else {
      throw CommandError(
        "--template contains no field", hint: "Use a template such as '{key}\\t{value.total}'.",
        code: ExitCodes.usage)
    }
    parts.append((Array(literal.utf8), nil))
  }

  /// - Parameter escape: applied to the fields, but not to the template's own text.
  func line(_ record: StoredRecord, in stream: String, escape: ([UInt8]) -> [UInt8]) -> [UInt8] {
    parts.flatMap { $0.literal + escape($0.field?.content(of: record, in: stream)?.bytes ?? []) }
  }
}

/// Rows of CSV (RFC 4180).
struct RecordCSV {
  let header: String
  private let fields: [RecordField]
  private let escapesFormulas: Bool
  private var hasWarned = false

  /// - Parameter columns: field names, separated by commas.
  init(columns: String, escapesFormulas: Bool) throws(CommandError) {
    self.escapesFormulas = escapesFormulas
    let names = columns.split(separator: ",", omittingEmptySubsequences: false)
      .map { $0.drop(while: \.isWhitespace) }
    fields = try names.map { name throws(CommandError) in try RecordField(name, flag: "--columns") }
    header = names.map { CSVText.cell(String($0), escapesFormulas: escapesFormulas) }.joined(
      separator: ",")
  }

  mutating func row(_ record: StoredRecord, in stream: String) -> String {
    var cells: [String] = []
    for field in fields {
      let (bytes, json) = field.content(of: record, in: stream) ?? ([], nil)
      var text = String(validating: bytes, as: UTF8.self)
      if text == nil {
        if !hasWarned { Messages.warning("values that are not UTF-8 text are written as base64") }
        hasWarned = true
        text = bytes.withUnsafeBytes { Base64.encode($0) }
      }
      cells.append(
        json?.isNumber == true
          ? text ?? ""
          : CSVText.cell(
            text ?? "", escapesFormulas: escapesFormulas, isString: json?.isString == true))
    }
    return CSVText.line(cells)
  }
}
