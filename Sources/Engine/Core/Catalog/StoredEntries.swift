// The stored JSON documents of streams, subscriptions and connectors.
import Wire

package struct StoredStream: DirectoryDocument {
  package static let bucket = "streams"

  package var name: String
  package var spec: StreamSpec
  package var createdAt: Timestamp
  package var shards: [ShardID]
  package var restores = RestoreHistory()
  /// The view whose changes the stream holds.
  package var view: StoredQuery?
  package var table: StoredQuery?
  /// See `Stream.usedAt`. Nil means `createdAt`.
  package var usedAt: Timestamp?
  package var erasures: StreamErasures?

  package init(name: String, spec: StreamSpec, createdAt: Timestamp, shards: [ShardID]) {
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.shards = shards
  }

  /// The first shard's ID, which is unique because shard IDs are never reused.
  package var incarnation: UInt64 { shards[0].rawValue }

  /// - Parameter before: The stream's previous revision, whose shards and journal are carried over.
  func stream(revision: Revision, before: Stream?, maker: ShardFactory, schedule: ExpirySchedule)
    -> Stream
  {
    stream(
      revision: revision, shards: before?.shards ?? maker.shards(shards, of: name),
      view: view?.query(.view, revision: revision, before: before?.view, maker: maker),
      table: table?.query(.table, revision: revision, before: before?.table, maker: maker),
      before: before, schedule: schedule)
  }

  /// - Parameter before: The stream's previous revision, whose quota usage is carried over.
  func stream(
    revision: Revision, shards: [Shard], view: ContinuousQuery?, table: ContinuousQuery? = nil,
    before: Stream?, schedule: ExpirySchedule? = nil
  )
    -> Stream
  {
    // The masks are in place before any thread can see this revision.
    if let erasures, erasures != before?.erasures {
      Shard.publish(erasures, to: shards)
    }
    return Stream(
      name: name, incarnation: incarnation, spec: spec, createdAt: createdAt, revision: revision,
      shards: shards, quota: Quota(spec.limits, of: .stream(name), before: before?.quota),
      restores: restores, view: view, table: table, usedAt: usedAt, schedule: schedule,
      erasures: erasures)
  }

  package var encoded: [UInt8] {
    let labels = spec.labels.ordered { $0.key < $1.key }
      .map { ($0.key, JSONValue.string($0.value)) }
    var members: JSONObject = [
      "created_at": .integer(createdAt.milliseconds),
      "shards": .array(shards.map { .string($0.description) }),
      "retention": [
        "age_ms": spec.retention.age.map { .integer($0.milliseconds) } ?? .null,
        "bytes": spec.retention.bytes.map { .string(String($0)) } ?? .null,
      ],
      "labels": .object(JSONObject(labels)),
    ]
    if spec.hasChosenDefaultAge { members["is_age_chosen"] = true }
    spec.lifecycle.store(in: &members)
    members.storeCreator(spec.createdBy)
    if let usedAt { members["used_at"] = .integer(usedAt.milliseconds) }
    if let tier = spec.tier {
      members["tier"] = ["local_ms": tier.local.map { .integer($0.milliseconds) } ?? .null]
    }
    if let erasures { members["erasures"] = erasures.value }
    if let table { members["table"] = table.value }
    if let columns = spec.columns { members["columns"] = columns.stored }
    var document = JSONValue.object(members)
    spec.limits.store(in: &document)
    restores.store(in: &document)
    if let view, var object = document.asObject {
      object["view"] = view.value
      document = .object(object)
    }
    return Array(document.text().utf8)
  }

  package init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    let reader = try StoredFields(name: name, parsing: bytes)
    self.name = name
    createdAt = Timestamp(milliseconds: try reader.integer("created_at"))
    shards = try reader.array("shards") { $0.asString.flatMap(UInt64.init).map(ShardID.init) }
    guard !shards.isEmpty else { throw reader.damage("shards") }
    guard let retention = reader["retention"] else { throw reader.damage("retention") }
    let kept = StoredFields(name: name, value: retention)
    spec = StreamSpec(
      shardCount: shards.count,
      retention: Retention(
        age: try kept.optional("age_ms") { $0.asInteger.map { .milliseconds($0) } },
        bytes: try kept.optional("bytes") { $0.asString.flatMap { Int($0) } }),
      labels: try reader.texts("labels"), limits: try Limits(in: reader))
    spec.hasChosenDefaultAge = reader["is_age_chosen"] == true
    spec.lifecycle = try StreamLifecycle(in: reader)
    spec.createdBy = try reader.creator()
    usedAt = try reader.optional("used_at", \.asInteger).map(Timestamp.init(milliseconds:))
    restores = try RestoreHistory(in: reader, shardCount: shards.count)
    if let stored = reader["tier"] {
      let local = try StoredFields(name: name, value: stored).optional("local_ms", \.asInteger)
      spec.tier = TierPolicy(local: local.map { .milliseconds($0) })
    }
    if let stored = reader["erasures"] {
      erasures = try StreamErasures(
        StoredFields(name: name, value: stored), shardCount: shards.count)
    }
    if let stored = reader["view"] {
      view = try StoredQuery(StoredFields(name: name, value: stored))
    }
    if let stored = reader["table"] {
      table = try StoredQuery(StoredFields(name: name, value: stored))
    }
    spec.columns = try reader.optional("columns", StreamColumns.init(stored:))
  }
}

extension StreamFields {
  /// The spec of a new stream: these fields, with defaults for those that are absent.
  package var spec: StreamSpec {
    var spec = StreamSpec()
    spec.createdBy = createdBy
    if isHistory || isTable == .set(true) { spec.retention.age = StreamSpec.defaultHistoryAge }
    shardCount.patch(&spec.shardCount)
    patch(&spec)
    return spec
  }

  /// Applies these fields as a merge patch, except for the shard count.
  package func patch(_ spec: inout StreamSpec) {
    if case .set(let age) = retentionAge {
      (spec.retention.age, spec.hasChosenDefaultAge) = (age, age == StreamSpec.defaultHistoryAge)
    }
    retentionBytes.patch(&spec.retention.bytes)
    spec.limits.patch(limits)
    lifecycle.patch(&spec.lifecycle)
    if case .set(let local) = tierLocal, local != nil || spec.tier != nil {
      spec.tier = TierPolicy(local: local)
    }
    if case .set(let changes) = columns {
      spec.columns = changes.flatMap { StreamColumns(spec.columns, changes: $0) }
    }
    if case .set(let changes) = labels {
      for (label, value) in changes { spec.labels[label] = value }
    }
  }

  /// Returns the request names of the fields that are set and differ from `spec`.
  package func differences(from spec: StreamSpec) -> [String] {
    var different = FieldDifferences()
    different.compare(shardCount, with: spec.shardCount, "shards")
    different.compare(retentionAge, with: spec.retention.age, "retention.age")
    different.compare(retentionBytes, with: spec.retention.bytes, "retention.bytes")
    different.compare(limits, with: spec.limits)
    different.compare(tierLocal, with: spec.tier?.local, "tier.local")
    if columns != .absent, case let wanted = self.spec.columns,
      wanted?.properties != spec.columns?.properties
        || wanted?.declared.filter(\.isKey) != spec.columns?.declared.filter(\.isKey)
    {
      different.names.append("columns")
    }
    lifecycle.compare(with: spec.lifecycle, &different)
    if case .set(let wanted) = labels, wanted.compactMapValues({ $0 }) != spec.labels {
      different.names.append("labels")
    }
    return different.names
  }
}

extension Stream: DirectoryEntry {
  package var document: StoredStream {
    var document = StoredStream(
      name: name, spec: spec, createdAt: createdAt, shards: shards.map(\.id))
    document.restores = restores
    document.erasures = erasures
    document.view = view?.document
    document.table = table?.document
    document.usedAt = usedAt == createdAt ? nil : usedAt
    return document
  }
}

// MARK: - Subscriptions

package struct StoredSubscription: DirectoryDocument {
  package static let bucket = "subscriptions"

  package var name: String
  package var spec: SubscriptionSpec
  package var createdAt: Timestamp
  package var journal: ShardID

  package init(name: String, spec: SubscriptionSpec, createdAt: Timestamp, journal: ShardID) {
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.journal = journal
  }

  /// The journal's ID, which is unique because shard IDs are never reused.
  package var incarnation: UInt64 { journal.rawValue }

  func subscription(
    revision: Revision, journal: Shard, local: SubscriptionLocalState?
  ) -> Subscription {
    Subscription(
      name: name, spec: spec, createdAt: createdAt, revision: revision, journal: journal,
      local: local
    )
  }

  package var encoded: [UInt8] {
    var document: JSONObject = [
      "created_at": .integer(createdAt.milliseconds),
      "journal": .string(journal.description),
      "stream": .string(spec.stream),
      "stream_incarnation": .string(String(spec.streamIncarnation)),
      "start": .string(spec.start.description),
      "start_places": .array(spec.startPlaces.map { .string($0.description) }),
      "ordering": .string(spec.ordering.rawValue),
      "ack_deadline_ms": .integer(spec.ackDeadline.milliseconds),
      "max_in_flight": .integer(Int64(spec.maxInFlight)),
      "max_deliveries": .integer(Int64(spec.maxDeliveries)),
      "backoff_ms": .array(spec.backoff.map { .integer($0.milliseconds) }),
      "dead_letter": spec.deadLetter.map { .string($0) } ?? .null,
      "webhook": spec.webhook.map(Self.encoded) ?? .null,
      "state": Self.encoded(spec.state),
    ]
    spec.filter?.write(into: &document)
    if spec.filter != nil { document[FilterSpec.dialectMember] = 2 }
    spec.cleanup.write(into: &document)
    spec.configurers.write(into: &document)
    document.storeCreator(spec.createdBy)
    if spec.isDeletedWithStream { document["delete_with_stream"] = true }
    if spec.hasTimeInIDs { document["time_in_ids"] = true }
    if let table = spec.rowsOf { document["rows_of"] = .string(table) }
    if spec.expiredRecords > 0 {
      document["expired_records"] = .integer(Int64(spec.expiredRecords))
    }
    if spec.dismissed.missed > 0 {
      document["dismissed_missed"] = .integer(Int64(spec.dismissed.missed))
    }
    if spec.dismissed.failed > 0 {
      document["dismissed_failed"] = .integer(Int64(spec.dismissed.failed))
    }
    if let delay = spec.delay { document["delay_ms"] = .integer(delay.milliseconds) }
    return Array(JSONValue.object(document).text().utf8)
  }

  private static func encoded(_ state: SubscriptionSpec.State) -> JSONValue {
    switch state {
    case .active: "active"
    case .paused: "paused"
    case .disabled(let reason, let at):
      ["disabled": .string(reason), "at": .integer(at.milliseconds)]
    }
  }

  private static func encoded(_ webhook: WebhookSpec) -> JSONValue {
    var document: JSONObject = [
      "url": .string(webhook.url),
      "format": .string(webhook.format.rawValue),
      "secrets": .array(
        webhook.secrets.map { secret in
          [
            "secret": .string(secret.key.text),
            "created_at": .integer(secret.createdAt.milliseconds),
            "expires_at": secret.expiresAt.map { .integer($0.milliseconds) } ?? .null,
          ]
        }),
      "timeout_ms": .integer(webhook.timeout.milliseconds),
      "concurrency": .integer(Int64(webhook.concurrency)),
      "rate_limit": webhook.rateLimit.map { .integer(Int64($0)) } ?? .null,
      "batch_records_max": .integer(Int64(webhook.batchRecordsMax)),
      "batch_linger_ms": .integer(webhook.batchLinger.milliseconds),
      "retry_ms": .array(webhook.retry.map { .integer($0.milliseconds) }),
      "disable_after_ms": webhook.disableAfter.map { .integer($0.milliseconds) } ?? .null,
      "headers": .object(
        JSONObject(
          webhook.headers.ordered { $0.key < $1.key }.map { ($0.key, .string($0.value)) })),
    ]
    webhook.credentials.write(into: &document, placeholder: nil)
    webhook.writeEndpointSettings(into: &document)
    return .object(document)
  }
}

extension StoredSubscription {
  package init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    let reader = try StoredFields(name: name, parsing: bytes)
    self.name = name
    createdAt = Timestamp(milliseconds: try reader.integer("created_at"))
    journal = ShardID(try reader.unsigned("journal"))
    let start = SubscriptionStart(try reader.text("start"))
    guard let start else { throw reader.damage("start") }
    spec = SubscriptionSpec(
      stream: try reader.text("stream"),
      streamIncarnation: try reader.unsigned("stream_incarnation"), start: start,
      startPlaces: try reader.array("start_places") { $0.asString.flatMap(UInt64.init) }
        .map { Offset($0) })
    guard let ordering = SubscriptionSpec.Ordering(rawValue: try reader.text("ordering")) else {
      throw reader.damage("ordering")
    }
    spec.ordering = ordering
    spec.ackDeadline = .milliseconds(try reader.integer("ack_deadline_ms"))
    spec.maxInFlight = Int(try reader.integer("max_in_flight"))
    spec.maxDeliveries = Int(try reader.integer("max_deliveries"))
    spec.backoff = try reader.durations("backoff_ms")
    spec.deadLetter = try reader.optional("dead_letter", \.asString)
    spec.createdBy = try reader.creator()
    spec.cleanup = try JournalCleanup(in: reader)
    spec.configurers = try Configurers(in: reader)
    spec.isDeletedWithStream = reader["delete_with_stream"] == true
    spec.hasTimeInIDs = reader["time_in_ids"] == true
    spec.rowsOf = try reader.optional("rows_of", \.asString)
    spec.expiredRecords = Int(try reader.optional("expired_records", \.asInteger) ?? 0)
    spec.dismissed.missed = Int(try reader.optional("dismissed_missed", \.asInteger) ?? 0)
    spec.dismissed.failed = Int(try reader.optional("dismissed_failed", \.asInteger) ?? 0)
    spec.delay = try reader.optional("delay_ms") { $0.asInteger.map { .milliseconds($0) } }
    spec.filter = FilterSpec(
      condition: try reader.optional("where", \.asString),
      projection: try reader.optional("select", \.asString))
    if let webhook = reader["webhook"], !webhook.isNull {
      spec.delivery = .webhook(try Self.webhook(StoredFields(name: name, value: webhook)))
    }
    switch reader["state"] {
    case "active": spec.state = .active
    case "paused": spec.state = .paused
    case let state?:
      guard let reason = state["disabled"]?.asString, let at = state["at"]?.asInteger else {
        throw reader.damage("state")
      }
      spec.state = .disabled(reason: reason, at: Timestamp(milliseconds: at))
    case nil: throw reader.damage("state")
    }
  }

  private static func webhook(_ reader: StoredFields) throws(CatalogLoadError) -> WebhookSpec {
    var secrets: [WebhookSecret] = []
    for secret in try reader.array("secrets", { StoredFields(name: reader.name, value: $0) }) {
      guard let key = SigningSecret(try secret.text("secret")) else {
        throw reader.damage("secrets")
      }
      secrets.append(
        WebhookSecret(
          key: key, createdAt: Timestamp(milliseconds: try secret.integer("created_at")),
          expiresAt: try secret.optional("expires_at") {
            $0.asInteger.map(Timestamp.init(milliseconds:))
          }))
    }
    guard !secrets.isEmpty else { throw reader.damage("secrets") }
    var webhook = WebhookSpec(url: try reader.text("url"), secrets: secrets)
    guard let format = WebhookSpec.Format(rawValue: try reader.text("format")) else {
      throw reader.damage("format")
    }
    webhook.format = format
    webhook.timeout = .milliseconds(try reader.integer("timeout_ms"))
    webhook.concurrency = Int(try reader.integer("concurrency"))
    webhook.rateLimit = try reader.optional("rate_limit") { $0.asInteger.map { Int($0) } }
    webhook.batchRecordsMax = Int(try reader.integer("batch_records_max"))
    webhook.batchLinger = .milliseconds(try reader.integer("batch_linger_ms"))
    webhook.retry = try reader.durations("retry_ms")
    webhook.disableAfter = try reader.optional("disable_after_ms") {
      $0.asInteger.map { .milliseconds($0) }
    }
    webhook.headers = try reader.texts("headers")
    webhook.credentials = try WebhookCredentials(stored: reader)
    webhook.forwardedHeaders = try reader.optional("forward_headers", \.asTexts) ?? []
    webhook.isPublicOnly = try reader.optional("public_only", \.asBool) ?? false
    return webhook
  }
}

extension Subscription: DirectoryEntry {
  package var document: StoredSubscription {
    StoredSubscription(name: name, spec: spec, createdAt: createdAt, journal: journal.id)
  }
}

// MARK: - Connectors

package struct StoredConnector: DirectoryDocument {
  package static let bucket = "connectors"

  package var name: String
  package var spec: ConnectorSpec
  var createdAt: Timestamp
  var journal: ShardID
  var log: ShardID

  /// The journal's ID, which is unique because shard IDs are never reused.
  package var incarnation: UInt64 { journal.rawValue }

  /// - Parameter before: The connector's previous revision, whose shards are carried over.
  func connector(revision: Revision, before: Connector?, maker: ShardFactory) -> Connector {
    Connector(
      name: name, spec: spec, createdAt: createdAt, revision: revision,
      journal: before?.journal ?? maker.shards([journal])[0],
      log: before?.log ?? logStream(revision: revision, shards: maker.shards([log])))
  }

  /// The name contains slashes, so it cannot collide with a client's stream.
  private func logStream(revision: Revision, shards: [Shard]) -> Stream {
    Stream(
      name: "connectors/\(name)/logs", incarnation: log.rawValue,
      spec: StreamSpec(retention: Self.logRetention), createdAt: createdAt, revision: revision,
      shards: shards)
  }

  private static let logRetention = Retention(age: .seconds(7 * 86_400), bytes: 16 << 20)

  package var encoded: [UInt8] {
    var document: JSONObject = [
      "created_at": .integer(createdAt.milliseconds),
      "journal": .string(journal.description),
      "log": .string(log.description),
      "streams": .array(
        spec.streams.map { use in
          ["name": .string(use.name), "incarnation": .string(String(use.incarnation))]
        }),
      "settings": spec.settings,
      FilterSpec.dialectMember: 2,
    ]
    document.storeCreator(spec.createdBy)
    spec.cleanup.write(into: &document)
    spec.configurers.write(into: &document)
    return Array(JSONValue.object(document).text().utf8)
  }

  package init(
    name: String, spec: ConnectorSpec, createdAt: Timestamp, journal: ShardID, log: ShardID
  ) {
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.journal = journal
    self.log = log
  }

  package init(name: String, decoding bytes: [UInt8]) throws(CatalogLoadError) {
    let reader = try StoredFields(name: name, parsing: bytes)
    self.name = name
    createdAt = Timestamp(milliseconds: try reader.integer("created_at"))
    journal = ShardID(try reader.unsigned("journal"))
    log = ShardID(try reader.unsigned("log"))
    let streams = try reader.array("streams") { use -> ConnectorSpec.Use? in
      guard let name = use["name"]?.asString,
        let incarnation = use["incarnation"]?.asString.flatMap(UInt64.init)
      else { return nil }
      return ConnectorSpec.Use(name: name, incarnation: incarnation)
    }
    guard let settings = reader["settings"] else { throw reader.damage("settings") }
    spec = ConnectorSpec(streams: streams, settings: settings)
    spec.cleanup = try JournalCleanup(in: reader)
    spec.configurers = try Configurers(in: reader)
    spec.createdBy = try reader.creator()
  }
}

extension Connector: DirectoryEntry {
  package var document: StoredConnector {
    StoredConnector(
      name: name, spec: spec, createdAt: createdAt, journal: journal.id, log: log.shards[0].id)
  }
}

// MARK: - Fields

/// A stored JSON object. Its accessors throw if a field is missing or has the wrong type.
package struct StoredFields {
  let name: String
  let value: JSONValue

  package subscript(field: String) -> JSONValue? { value[field] }

  package func damage(_ field: String) -> CatalogLoadError {
    .document(key: name, reason: "the field \(field) is missing or invalid")
  }

  package func text(_ field: String) throws(CatalogLoadError) -> String {
    guard let text = value[field]?.asString else { throw damage(field) }
    return text
  }

  package func integer(_ field: String) throws(CatalogLoadError) -> Int64 {
    guard let number = value[field]?.asInteger else { throw damage(field) }
    return number
  }

  func unsigned(_ field: String) throws(CatalogLoadError) -> UInt64 {
    guard let number = UInt64(try text(field)) else { throw damage(field) }
    return number
  }

  /// Returns nil if the field is absent or null. An unreadable value throws.
  func optional<Value>(
    _ field: String, _ read: (JSONValue) -> Value?
  ) throws(CatalogLoadError) -> Value? {
    guard let stored = value[field], !stored.isNull else { return nil }
    guard let read = read(stored) else { throw damage(field) }
    return read
  }

  func array<Element>(
    _ field: String, _ read: (JSONValue) -> Element?
  ) throws(CatalogLoadError) -> [Element] {
    guard let values = value[field]?.asArray else { throw damage(field) }
    let elements = values.compactMap(read)
    guard elements.count == values.count else { throw damage(field) }
    return elements
  }

  /// Reads an object whose values are strings.
  func texts(_ field: String) throws(CatalogLoadError) -> [String: String] {
    guard let members = value[field]?.asObject else { throw damage(field) }
    var texts: [String: String] = [:]
    for (name, value) in members {
      guard let text = value.asString else { throw damage(field) }
      texts[name] = text
    }
    return texts
  }

  func creator() throws(CatalogLoadError) -> String? { try optional("created_by", \.asString) }

  func durations(_ field: String) throws(CatalogLoadError) -> [Duration] {
    try array(field) { $0.asInteger.map { .milliseconds($0) } }
  }
}

extension StoredFields {
  package init(name: String, parsing bytes: [UInt8]) throws(CatalogLoadError) {
    self.name = name
    do {
      value = try bytes.withUnsafeBytes { raw throws(JSONFault) in try JSONValue.parse(raw) }
    } catch {
      throw .document(key: name, reason: "\(error)")
    }
  }
}

extension JSONObject {
  /// Adds the field `created_by` to a stored document or a response, if the creator is known.
  package mutating func storeCreator(_ token: String?) {
    if let token { self["created_by"] = .string(token) }
  }
}
