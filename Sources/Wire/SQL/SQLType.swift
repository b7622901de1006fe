// The types whose values a statement must compare or combine in their own way.

package enum SQLType: Equatable, Sendable {
  /// The JSON value decides at run time.
  case unknown
  case boolean, integer, number, text, uuid, json
  /// `char(n)`, whose trailing spaces do not count.
  case paddedText
  /// These are text.
  case date, time, timestamp, timestamptz, interval, money
  /// A time or an interval as a number of milliseconds.
  case instant, duration
  case enumeration(labels: [String])
  /// A type that is stored as text with another order than its own.
  case unordered(name: String)

  private static let byName: [String: SQLType] = {
    let groups: [(SQLType, String)] = [
      (.boolean, "bool boolean"),
      (
        .integer,
        "bigint int int2 int4 int8 int32 int64 integer mediumint signed smallint tinyint unsigned"
      ),
      (.number, "decimal double float float4 float8 float32 float64 number numeric real"),
      (.text, "citext clob nvarchar text varchar"), (.paddedText, "bpchar char character nchar"),
      (.uuid, "uuid"), (.json, "json jsonb"), (.date, "date"), (.time, "time"),
      (.timestamp, "datetime timestamp"), (.timestamptz, "timestamptz"), (.interval, "interval"),
      (.money, "money"),
    ]
    return Dictionary(
      uniqueKeysWithValues: groups.flatMap { type, names in
        names.split(separator: " ").map { (String($0), type) }
      })
  }()
  private static let unorderedNames: Set<String> = [
    "bytea", "cidr", "daterange", "inet", "int4range", "int8range", "json", "jsonb", "numrange",
    "pg_lsn", "timetz", "tsrange", "tstzrange", "tsvector",
  ]

  /// - Parameter words: The lowercase tokens of a type's name.
  package init?(words: [String]) {
    guard let type = words.first.flatMap({ Self.byName[$0] }) else { return nil }
    switch type {
    case .timestamp where words.contains("with"): self = .timestamptz
    case .time where words.contains("with"): return nil
    case .paddedText where words.contains("varying"): self = .text
    default: self = type
    }
  }

  package init(_ column: DeclaredColumn) {
    let name = column.type?.asciiLowercased ?? ""
    let words = name.split { $0 == " " || $0 == "(" }.map(String.init)
    if name.hasSuffix("[]") || Self.unorderedNames.contains(name) || name == "time with time zone" {
      self = .unordered(name: name)
    } else {
      self =
        column.labels.isEmpty ? Self(words: words) ?? .unknown : .enumeration(labels: column.labels)
    }
  }

  /// Whether a type with this lowercase name is floating point.
  package static func isFloating(_ name: String) -> Bool {
    ["double", "float", "real"].contains(where: name.hasPrefix)
  }

  /// The name of a computed column's type, from which `init(_:)` recovers it.
  package var name: String? {
    switch self {
    case .unordered(let name): name
    case .paddedText: "char"
    case .integer: "bigint"
    case .number: "numeric"
    case .unknown, .instant, .duration, .enumeration: nil
    default: "\(self)"
    }
  }

  /// The members of a JSON Schema by which destinations recognize the type.
  package var jsonSchema: JSONObject {
    func text(_ format: String, _ airbyteType: String) -> JSONObject {
      [
        "type": ["null", "string"], "format": .string(format), "airbyte_type": .string(airbyteType),
      ]
    }
    return switch self {
    case .boolean: ["type": ["null", "boolean"]]
    case .integer: ["type": ["null", "integer"]]
    case .number: ["type": ["null", "number"]]
    case .date: ["type": ["null", "string"], "format": "date"]
    case .time: text("time", "time_without_timezone")
    case .timestamp: text("date-time", "timestamp_without_timezone")
    case .timestamptz: text("date-time", "timestamp_with_timezone")
    case .text, .uuid, .paddedText, .interval, .money, .enumeration: ["type": ["null", "string"]]
    case .unknown, .json, .instant, .duration, .unordered: [:]
    }
  }

  package var isNumeric: Bool { self == .integer || self == .number }
  package var isTime: Bool { [.date, .timestamp, .timestamptz, .instant].contains(self) }
  package var isInterval: Bool { self == .interval || self == .duration }

  /// Whether the order of the stored values is not that of the type.
  package var needsSortKey: Bool {
    switch self {
    case .enumeration, .unordered, .time, .interval, .money, .paddedText: true
    default: false
    }
  }
}
