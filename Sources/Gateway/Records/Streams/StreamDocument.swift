// Parses and builds the JSON representation of a stream.
import EngineServices
import GatewayCore
import NIOCore
import Wire

package enum StreamDocument {
  static let shardsMax = 1024
  private static let tierLocalMax = Duration.seconds(3650 * 86_400)
  static let labelNameBytesMax = 63
  /// Counted in Unicode scalars, as in JSON Schema.
  static let labelValueCharactersMax = 255

  package static func entityTag(of stream: Stream) -> String { EntityTags.tag(of: stream.version) }

  package static func value(_ stream: Stream, in engine: Engine) -> JSONObject {
    let spec = stream.spec
    var document: JSONObject = [
      "name": .string(stream.name), "incarnation": "\(stream.incarnation)",
      "shards": .int(spec.shardCount),
      "retention": retention(of: spec),
      "labels": .strings(spec.labels),
    ]
    if let tier = spec.tier {
      let setting: JSONValue = tier.local.map { ["local": .duration($0)] } ?? .null
      document["tier"] = .some(setting)
    }
    if stream.hasDefaultAge { document["default_retention"] = true }
    if stream.table != nil { document["table"] = true }
    document["columns"] = ColumnsDocument.value(spec.columns)
    if let source = engine.capturer(of: stream) { document["captured_by"] = .string(source.name) }
    if let limits = LimitsDocument.value(spec.limits) { document["limits"] = limits }
    LifecycleDocument.write(stream, into: &document)
    document["created_at"] = .time(stream.createdAt)
    return document
  }

  package static func retention(of spec: StreamSpec) -> JSONValue {
    [
      "age": spec.retention.age.map(JSONValue.duration) ?? .null,
      "bytes": spec.retention.bytes.map { .string(String($0)) } ?? .null,
    ]
  }

  /// Parses the body of a PUT or PATCH. In a PATCH, a null label or column is removed.
  package static func fields(of body: JSONValue?, patching stream: Stream?, now: Timestamp)
    throws(Problem) -> StreamFields
  {
    var fields = StreamFields()
    guard let body else { return fields }
    let object = try JSONFields(
      body,
      known: ["shards", "retention", "labels", "limits"] + LifecycleDocument.names + [
        "tier", "table", "columns",
      ])
    fields.lifecycle = try LifecycleDocument.fields(in: object, now: now)
    if let shards = try object.integer("shards", in: 1...shardsMax) {
      fields.shardCount = .set(shards)
    }
    if let retention = try object.object("retention", known: ["age", "bytes"]) {
      fields.retentionAge = try retention.durationOrNull("age")
      fields.retentionBytes = try retention.bytesOrNull("bytes")
    }
    if let labels = try object.object("labels", known: nil) {
      fields.labels = .set(try self.labels(labels, allowsRemoval: stream != nil))
    }
    fields.limits = try LimitsDocument.changes(in: object, LimitKind.ofStreams)
    fields.tierLocal = try tierLocal(in: object)
    fields.columns = try ColumnsDocument.changes(in: object, patching: stream)
    if let value = object["table"] {
      guard let isTable = value.asBool else {
        throw JSONFields.wrongType("/table", "true or false")
      }
      fields.isTable = .set(isTable)
    }
    return fields
  }

  private static func tierLocal(in object: JSONFields) throws(Problem) -> Field<Duration?> {
    guard let value = object["tier"] else { return .absent }
    if value == .null { return .set(nil) }
    guard value.asObject != nil else {
      throw JSONFields.wrongType("/tier", "an object such as {\"local\":\"1d\"}, or null")
    }
    let tier = try JSONFields(value, at: "/tier", known: ["local"])
    guard let local = try tier.duration("local", in: Duration.zero...tierLocalMax) else {
      throw Problem(
        .missingField,
        "The field \"tier.local\" is required. It is how long records stay in local storage, such "
          + "as \"1d\". To turn tiering off, set \"tier\" to null.",
        facts: [("pointer", .text("/tier/local"))])
    }
    return .set(local)
  }

  package static func labels(
    _ object: JSONFields, allowsRemoval: Bool
  ) throws(Problem) -> [String: String?] {
    var labels: [String: String?] = [:]
    try object.forEach { name, value, pointer throws(Problem) in
      guard (1...labelNameBytesMax).contains(name.utf8.count), ResourceName.isValid(name) else {
        throw JSONFields.badValue(
          pointer,
          "a label name must be a valid resource name of at most \(labelNameBytesMax) bytes.")
      }
      switch value {
      case .string(let text):
        guard text.unicodeScalars.count <= labelValueCharactersMax else {
          throw JSONFields.badValue(
            pointer, "a label value can have at most \(labelValueCharactersMax) characters.")
        }
        labels[name] = .some(text)
      case .null where allowsRemoval: labels[name] = .some(nil)
      default: throw JSONFields.wrongType(pointer, "a string", isNull: value == .null)
      }
    }
    return labels
  }
}

extension StreamStats {
  package var document: JSONValue {
    [
      "records": "\(records)", "bytes": "\(Swift.max(0, bytes))",
      "last_record_at": lastRecordAt.map(JSONValue.time) ?? .null,
      "records_per_second": .quotient(appends.recordsPerKilosecond, 1000),
      "bytes_per_second": .quotient(appends.bytesPerKilosecond, 1000),
      "history": .array(appends.history.map { .rate(perInterval: $0) }),
      "complete": .bool(isComplete),
    ]
  }
}

extension JSONValue {
  package static func quotient(_ dividend: Int, _ divisor: Int) -> JSONValue {
    dividend.isMultiple(of: divisor)
      ? .int(dividend / divisor) : .real(Double(dividend) / Double(divisor))
  }

  /// The rate per second for `count` events in one sampling interval.
  package static func rate(perInterval count: Int) -> JSONValue {
    quotient(count, Int(RecentAppends.interval.components.seconds))
  }
}
