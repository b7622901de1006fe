// The types whose values a statement must compare or combine in their own way.
import Wire

enum SQLType: Equatable {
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
        StatementOutline.words(names).map { ($0, type) }
      })
  }()
  private static let unorderedNames = StatementOutline.words(
    """
    bytea cidr daterange inet int4range int8range json jsonb numrange pg_lsn timetz tsrange \
    tstzrange tsvector
    """)

  /// - Parameter words: The lowercase tokens of a type's name.
  init?(words: [String]) {
    guard let type = words.first.flatMap({ Self.byName[$0] }) else { return nil }
    switch type {
    case .timestamp where words.contains("with"): self = .timestamptz
    case .time where words.contains("with"): return nil
    case .paddedText where words.contains("varying"): self = .text
    default: self = type
    }
  }

  init(_ column: DeclaredColumn) {
    let name = column.type?.asciiLowercased ?? ""
    let words = name.split { $0 == " " || $0 == "(" }.map(String.init)
    if name.hasSuffix("[]") || Self.unorderedNames.contains(name) || name == "time with time zone" {
      self = .unordered(name: name)
    } else {
      self =
        column.labels.isEmpty ? Self(words: words) ?? .unknown : .enumeration(labels: column.labels)
    }
  }

  /// What a view declares about a column of this type. Numbers and plain text need nothing.
  var declaration: JSONValue? {
    switch self {
    case .enumeration(let labels): ["labels": .array(labels.map(JSONValue.string))]
    case .unordered(let name): ["type": .string(name)]
    case .paddedText: ["type": "char"]
    case .boolean, .uuid, .date, .time, .timestamp, .timestamptz, .interval, .money:
      ["type": .string("\(self)")]
    default: nil
    }
  }

  var isTime: Bool { [.date, .timestamp, .timestamptz, .instant].contains(self) }
  var isInterval: Bool { self == .interval || self == .duration }

  /// Whether the order of the stored values is not that of the type.
  var needsSortKey: Bool {
    switch self {
    case .enumeration, .unordered, .time, .interval, .money, .paddedText: true
    default: false
    }
  }
}
