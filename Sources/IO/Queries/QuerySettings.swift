// Parses the JSON form of a query or view, which requests and the catalog share.
import EngineCore
import Wire

package struct QuerySettings: Sendable, Equatable {
  package struct Fault: Error, Equatable {
    package enum Kind: Sendable { case missing, unknown, invalid }
    package var kind: Kind
    /// The JSON pointer of the field.
    package var pointer: String
    /// A complete message.
    package var reason: String
  }

  package internal(set) var definition: ContinuousDefinition
  package private(set) var start = SubscriptionStart.earliest
  /// Nil for a view.
  package private(set) var into: String?
  package private(set) var deadLetter: String?
  /// Whether the statement is split into stages, which only its plan shows.
  var hasStages = false

  /// Ten years, which keeps every sum of times and durations far from overflow.
  private static let durationMax = Duration.seconds(3650 * 86_400)
  private static let refreshRange = Duration.seconds(1)...Duration.seconds(30 * 86_400)
  private static let joinsMax = 16
  private static let sharedFields = ["sql", "start", "join", "tables", "dead_letter"]
  private static let viewFields = ["keep", "per", "refresh"]
  private static let queryFields = ["into", "key", "window", "time", "lateness", "idle"]

  /// - Parameter kind: Nil for a preview or live statement, which may have the fields of both kinds.
  package init(_ body: JSONValue, kind: ContinuousQuery.Kind?) throws(Fault) {
    let own: [String] =
      switch kind {
      case .query: Self.queryFields
      case .view, .table: Self.viewFields
      case nil: Self.queryFields + Self.viewFields
      }
    let fields = try Fields(body, at: "", allowing: Self.sharedFields + own)
    guard let sql = try fields.text("sql") else { throw fields.missing("sql") }
    definition = ContinuousDefinition(kind: kind.map { $0 == .query ? .query : .view }, sql: sql)
    definition.joins = try Self.joins(in: fields)
    definition.window = try Self.window(in: fields)
    definition.windowFilter = try fields.object("window", allowing: nil)?.text("where")
    definition.usesPanes = definition.window != nil
    definition.sharesDistinctValues = true
    definition.tables = try fields.names("tables")
    definition.per = try fields.names("per")
    definition.time = try Self.time(in: fields)
    definition.key = try fields.text("key")
    definition.keepMilliseconds = try fields.milliseconds("keep", atLeast: 1)
    definition.refreshMilliseconds = try fields.milliseconds("refresh", in: Self.refreshRange)
    if definition.refreshMilliseconds != nil { definition.kind = .view }
    if let lateness = try fields.milliseconds("lateness") {
      definition.latenessMilliseconds = lateness
    }
    if body["idle"] != nil {
      definition.idleMilliseconds = try fields.milliseconds("idle", atLeast: 1)
    } else if definition.time != nil {
      definition.idleMilliseconds = ContinuousDefinition.producerIdleMilliseconds
    }
    if let text = try fields.text("start") {
      guard let start = SubscriptionStart(text) else {
        throw fields.invalid("start", "must be earliest, tail, or @ followed by an RFC 3339 time")
      }
      self.start = start
    }
    into = try fields.name("into", isValid: ResourceName.isValid)
    if kind == .query, into == nil { throw fields.missing("into") }
    if let target = try fields.object("dead_letter", allowing: ["stream"]) {
      deadLetter = try target.name("stream", isValid: ResourceName.isValid)
      if deadLetter == nil { throw target.missing("stream") }
    }
  }

  /// Returns these settings with the JSON text of the statement's parameters, which keeps their numbers exact.
  package func binding(_ parameters: [UInt8]?) -> QuerySettings {
    var settings = self
    settings.definition.parameters = parameters
    return settings
  }

  private static func joins(in fields: Fields) throws(Fault) -> [ContinuousDefinition.Join] {
    guard let tables = try fields.object("join", allowing: nil) else { return [] }
    guard tables.names.count <= joinsMax else {
      throw fields.invalid(
        "join", "has \(tables.names.count) entries, and the limit is \(joinsMax)")
    }
    var joins: [ContinuousDefinition.Join] = []
    for table in tables.names.ordered() {
      let entry = try tables.object(
        table, allowing: ["latest", "before", "after", "stream", "immediate"])
      let (before, after) = (try entry?.milliseconds("before"), try entry?.milliseconds("after"))
      let latest = entry?["latest"] ?? false
      guard let entry, latest == .bool(before == nil && after == nil) else {
        throw tables.invalid(
          table, "must have either \"latest\": true, or \"before\" and \"after\"")
      }
      joins.append(
        ContinuousDefinition.Join(
          table: table, stream: try entry.name("stream", isValid: ResourceName.isStream),
          kind: latest == true
            ? .latest : .interval(beforeMilliseconds: before ?? 0, afterMilliseconds: after ?? 0)))
      guard let isImmediate = (entry["immediate"] ?? false).asBool, !isImmediate || latest == false
      else {
        throw entry.invalid("immediate", "must be a boolean, and applies only to an interval")
      }
      joins[joins.count - 1].isImmediate = isImmediate
    }
    return joins
  }

  private static func window(in fields: Fields) throws(Fault) -> ContinuousDefinition.Window? {
    guard
      let window = try fields.object(
        "window", allowing: ["size", "every", "gap", "by", "zone", "where"])
    else {
      return nil
    }
    let (size, zone) = (window["size"]?.asString, try window.text("zone"))
    if zone != nil || ["w", "mo", "y"].contains(size?.drop(while: \.isNumber)) {
      guard let size, ["every", "gap", "by"].allSatisfy({ window[$0] == nil }) else {
        throw fields.invalid(
          "window",
          "follows the calendar, so it needs \"size\" and cannot have \"every\", \"gap\" or \"by\"")
      }
      return .calendar(size: size, zone: zone ?? "UTC")
    }
    switch (
      try window.milliseconds("size", atLeast: 1), try window.milliseconds("every", atLeast: 1),
      try window.milliseconds("gap", atLeast: 1), try window.text("by")
    ) {
    case (let size?, let every, nil, nil):
      return .fixed(sizeMilliseconds: size, everyMilliseconds: every ?? size)
    case (nil, nil, let gap?, let by): return .session(gapMilliseconds: gap, by: by)
    default:
      throw fields.invalid(
        "window",
        "must have either \"size\" and optionally \"every\", or \"gap\" and optionally \"by\"")
    }
  }

  private static func time(in fields: Fields) throws(Fault) -> ContinuousDefinition.Time? {
    guard fields["time"]?.asObject != nil, let tables = try fields.object("time", allowing: nil)
    else { return try fields.text("time").map { .all($0) } }
    var expressions: [String: String] = [:]
    for table in tables.names { expressions[table] = try tables.text(table) }
    return .perTable(expressions)
  }

  /// The normalized JSON form. Equal settings have equal documents.
  package var document: JSONValue {
    func text(_ milliseconds: Int64) -> JSONValue {
      .string(DurationText.format(.milliseconds(milliseconds)))
    }
    var members: [(String, JSONValue)] = [("sql", .string(definition.sql))]
    if let into { members.append(("into", .string(into))) }
    if let key = definition.key { members.append(("key", .string(key))) }
    let joins = definition.joins.map { join in
      var entry: JSONObject = ["latest": true]
      if case .interval(let before, let after) = join.kind {
        entry = ["before": text(before), "after": text(after)]
      }
      if join.isImmediate { entry["immediate"] = true }
      if join.stream != join.table { entry["stream"] = .string(join.stream) }
      return (join.table, JSONValue.object(entry))
    }
    if !joins.isEmpty { members.append(("join", .object(JSONObject(joins)))) }
    for (name, names) in [("tables", definition.tables), ("per", definition.per)]
    where !names.isEmpty {
      members.append((name, .array(names.map(JSONValue.string))))
    }
    var window: JSONObject? =
      switch definition.window {
      case .fixed(let size, let every) where size == every: ["size": text(size)]
      case .fixed(let size, let every): ["size": text(size), "every": text(every)]
      case .session(let gap, let by?): ["gap": text(gap), "by": .string(by)]
      case .session(let gap, nil): ["gap": text(gap)]
      case .calendar(let size, let zone): ["size": .string(size), "zone": .string(zone)]
      case nil: nil
      }
    if let filter = definition.windowFilter { window?["where"] = .string(filter) }
    if let window { members.append(("window", .object(window))) }
    switch definition.time {
    case .all(let expression): members.append(("time", .string(expression)))
    case .perTable(let expressions):
      let sorted = expressions.ordered { $0.key < $1.key }.map {
        ($0.key, JSONValue.string($0.value))
      }
      members.append(("time", .object(JSONObject(sorted))))
    case nil: break
    }
    let usesEventTime = definition.usesEventTime
    if usesEventTime
      || definition.latenessMilliseconds != ContinuousDefinition.defaultLatenessMilliseconds
    {
      members.append(("lateness", text(definition.latenessMilliseconds)))
    }
    if usesEventTime || definition.idleMilliseconds != ContinuousDefinition.defaultIdleMilliseconds
    {
      members.append(("idle", definition.idleMilliseconds.map(text) ?? .null))
    }
    if let keep = definition.keepMilliseconds { members.append(("keep", text(keep))) }
    if let refresh = definition.refreshMilliseconds { members.append(("refresh", text(refresh))) }
    members.append(("start", .string(start.description)))
    if let deadLetter { members.append(("dead_letter", ["stream": .string(deadLetter)])) }
    return .object(JSONObject(members))
  }

  /// The names of the fields in which a stored document differs from these settings.
  package func differences(from stored: JSONValue) -> [String] {
    let document = document
    return (Self.sharedFields + Self.queryFields + Self.viewFields).filter {
      document[$0] != stored[$0]
    }
  }

  /// Where to start reading an input. A joined table also needs the records from before the first source record.
  package func start(of input: ContinuousPlan.Input, now: Timestamp) -> SubscriptionStart {
    guard input.role != .source else { return start }
    let join = definition.joins.first { $0.table == input.table }
    guard case .interval(let before, _) = join?.kind, start != .earliest else { return .earliest }
    let first = if case .time(let time) = start { time } else { now }
    return .time(first + .milliseconds(-before - definition.latenessMilliseconds))
  }

  /// One object of the document. A null member counts as absent.
  private struct Fields {
    private let members: JSONObject
    private let path: String

    init(_ value: JSONValue, at path: String, allowing allowed: [String]?) throws(Fault) {
      guard let members = value.asObject else {
        let subject = path.isEmpty ? "The request body" : "The field \(path)"
        throw Fault(kind: .invalid, pointer: path, reason: "\(subject) must be a JSON object.")
      }
      (self.members, self.path) = (members, path)
      guard let allowed, let unknown = members.names.first(where: { !allowed.contains($0) })
      else { return }
      throw Fault(
        kind: .unknown, pointer: pointer(unknown),
        reason: "The field \(pointer(unknown)) is not allowed here. The allowed fields are "
          + "\(allowed.joined(separator: ", ")).")
    }

    var names: [String] { members.names }
    subscript(name: String) -> JSONValue? {
      guard let value = members[name], !value.isNull else { return .none }
      return value
    }

    private func pointer(_ name: String) -> String {
      path + "/" + name.map { $0 == "~" ? "~0" : $0 == "/" ? "~1" : String($0) }.joined()
    }

    func missing(_ name: String) -> Fault {
      Fault(
        kind: .missing, pointer: pointer(name), reason: "The field \(pointer(name)) is required.")
    }

    func invalid(_ name: String, _ rule: String) -> Fault {
      Fault(kind: .invalid, pointer: pointer(name), reason: "The field \(pointer(name)) \(rule).")
    }

    func object(_ name: String, allowing allowed: [String]?) throws(Fault) -> Fields? {
      guard let value = self[name] else { return nil }
      return try Fields(value, at: pointer(name), allowing: allowed)
    }

    func text(_ name: String) throws(Fault) -> String? {
      guard let value = self[name] else { return nil }
      guard let text = value.asString, !text.isEmpty else {
        throw invalid(name, "must be a string that is not empty")
      }
      return text
    }

    func name(_ name: String, isValid: (String) -> Bool) throws(Fault) -> String? {
      guard let text = try text(name) else { return nil }
      guard isValid(text) else {
        throw invalid(name, "is not a valid stream name. \(ResourceName.rule.dropLast())")
      }
      return text
    }

    /// Reads one name or an array of them, and returns them sorted and without repetitions.
    func names(_ name: String) throws(Fault) -> [String] {
      guard let value = self[name] else { return [] }
      guard let names = value.asString.map({ [$0] }) ?? value.asTexts, names.count <= 32 else {
        throw invalid(name, "must be a name, or an array of at most 32 names")
      }
      return Set(names).ordered()
    }

    func milliseconds(_ name: String, atLeast least: Int64 = 0) throws(Fault) -> Int64? {
      try milliseconds(name, in: Duration.milliseconds(least)...QuerySettings.durationMax)
    }

    func milliseconds(_ name: String, in range: ClosedRange<Duration>) throws(Fault) -> Int64? {
      guard let value = self[name] else { return nil }
      guard let duration = value.asString.flatMap(DurationText.parse), range.contains(duration)
      else {
        throw invalid(
          name,
          "must be a duration from \(DurationText.format(range.lowerBound)) to "
            + "\(DurationText.format(range.upperBound)), such as \"30s\" or \"5m\"")
      }
      return duration.milliseconds
    }
  }
}
