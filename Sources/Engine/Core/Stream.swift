// The configuration of a stream, and the immutable snapshot of its catalog entry.
import Wire

/// The configuration of a stream.
package struct StreamSpec: Sendable, Equatable {
  /// How long a table keeps its history and a view its changes, unless a request chooses an age.
  package static let defaultHistoryAge = Duration.seconds(7 * 86_400)

  package var shardCount: Int
  package var retention: Retention
  /// Whether a request has chosen an age that equals `defaultHistoryAge`.
  package var hasChosenDefaultAge = false
  package var labels: [String: String]
  package var limits: Limits
  package var lifecycle = StreamLifecycle()
  /// Nil if the stream was never tiered.
  package var tier: TierPolicy?
  /// The name of the token that created the stream. Nil if that is unknown.
  package var createdBy: String?
  /// Nil unless a source or a user has declared them.
  package var columns: StreamColumns?
  package init(
    shardCount: Int = 1, retention: Retention = Retention(age: nil, bytes: nil),
    labels: [String: String] = [:], limits: Limits = [:]
  ) {
    self.shardCount = shardCount
    self.retention = retention
    self.labels = labels
    self.limits = limits
  }
}

/// An optional field of a request. `.set(nil)` represents an explicit null.
package enum Field<Value: Sendable & Equatable>: Sendable, Equatable {
  case absent
  case set(Value)
}

extension Field {
  /// Overwrites `value` if the field is set.
  package func patch(_ value: inout Value) {
    if case .set(let wanted) = self { value = wanted }
  }
}

/// Collects the names of the request fields that differ from an existing resource.
package struct FieldDifferences {
  package var names: [String] = []
  package init() {}

  package mutating func compare<Value>(_ field: Field<Value>, with value: Value, _ name: String) {
    if case .set(let wanted) = field, wanted != value { names.append(name) }
  }
}

/// The stream fields of a request. PUT creates a stream with them or compares them, and PATCH applies them.
package struct StreamFields: Sendable, Equatable {
  package var shardCount: Field<Int> = .absent
  package var retentionAge: Field<Duration?> = .absent
  package var retentionBytes: Field<Int?> = .absent
  /// For PUT, all labels. For PATCH, the labels to change, where nil removes one.
  package var labels: Field<[String: String?]> = .absent
  package var limits: Field<LimitChanges> = .absent
  package var lifecycle = LifecycleFields()
  /// The local window of a tiered stream, where nil turns tiering off.
  package var tierLocal: Field<Duration?> = .absent
  package var isTable: Field<Bool> = .absent
  /// The JSON Schema of each column to declare, where null removes one. Nil removes all.
  package var columns: Field<JSONObject?> = .absent
  /// Whether a new stream gets `StreamSpec.defaultHistoryAge`, as a table does.
  package var isHistory = false
  /// Applies only to a new stream.
  package var createdBy: String?
  package init() {}
}

/// A snapshot of a stream's catalog entry. An update creates a new instance that shares the shards.
package final class Stream: Sendable {
  package let name: String
  /// Distinguishes this stream from every earlier and later stream with the same name.
  package let incarnation: UInt64
  package let spec: StreamSpec
  package let createdAt: Timestamp
  /// The revision of the catalog entry, from which the ETag is derived.
  package let revision: Revision
  package let shards: [Shard]
  /// Nil if the stream has no limits.
  package let quota: Quota?
  package let restores: RestoreHistory
  /// The view whose changes this stream holds. Nothing else may append to such a stream.
  package let view: ContinuousQuery?
  /// Keeps the current row of each key, if the stream is declared as a table.
  package let table: ContinuousQuery?
  /// Those of `spec`, or those that the view has derived from its inputs.
  package let columns: StreamColumns?
  /// Whether the records have no fields other than `columns`.
  let hasCompleteColumns: Bool
  /// When the expiry was set. With an idle TTL, it advances to the time of a recent use.
  package let usedAt: Timestamp
  /// Nil unless the stream is in the catalog.
  let schedule: ExpirySchedule?
  /// Nil if the stream cannot contain erased records.
  package let erasures: StreamErasures?

  package convenience init(
    name: String, incarnation: UInt64, spec: StreamSpec, createdAt: Timestamp, revision: Revision,
    shards: [Shard], quota: Quota? = nil
  ) {
    self.init(
      name: name, incarnation: incarnation, spec: spec, createdAt: createdAt, revision: revision,
      shards: shards, quota: quota, restores: RestoreHistory())
  }

  init(
    name: String, incarnation: UInt64, spec: StreamSpec, createdAt: Timestamp, revision: Revision,
    shards: [Shard], quota: Quota?, restores: RestoreHistory, view: ContinuousQuery? = nil,
    table: ContinuousQuery? = nil, usedAt: Timestamp? = nil,
    schedule: ExpirySchedule? = nil, erasures: StreamErasures? = nil
  ) {
    self.view = view
    self.table = table
    let schema = view?.resultSchema
    columns = spec.columns ?? StreamColumns(schema: schema, following: nil)
    hasCompleteColumns =
      spec.columns?.hasDatabaseTypes ?? (schema?["additionalProperties"] == false)
    self.usedAt = usedAt ?? createdAt
    self.schedule = schedule
    self.erasures = erasures
    self.restores = restores
    self.name = name
    self.incarnation = incarnation
    self.spec = spec
    self.createdAt = createdAt
    self.revision = revision
    self.shards = shards
    self.quota = quota
  }

  /// Returns a stream of one shard that is not in the catalog, to build frames for a stream that does not exist yet.
  /// Nothing may be appended to its shard.
  package static func placeholder(
    _ name: String, _ lifecycle: StreamLifecycle = StreamLifecycle(), on executor: any Executor
  ) -> Stream {
    var spec = StreamSpec()
    spec.lifecycle = lifecycle
    let shard = Shard(
      id: ShardID(0), index: 0, shardCount: 1, executor: executor,
      summary: ShardSummary(earliest: .zero, tail: .zero, bytes: 0))
    return Stream(
      name: name, incarnation: 0, spec: spec, createdAt: Timestamp(milliseconds: 0),
      revision: Revision(0), shards: [shard])
  }

  /// The view or table whose rows the stream's records add up to.
  package var rows: ContinuousQuery? { view ?? table }

  /// Whether no request has chosen the retention's age, which then deletes only records that no reader needs.
  package var hasDefaultAge: Bool {
    (rows != nil || name == ResourceName.webhookEventsStream)
      && spec.retention.age == StreamSpec.defaultHistoryAge && !spec.hasChosenDefaultAge
  }

  /// The age at which records are deleted even if a reader needs them.
  package var chosenAge: Duration? { hasDefaultAge ? nil : spec.retention.age }

  package var version: EntryVersion {
    EntryVersion(incarnation: incarnation, revision: revision)
  }

  /// Returns the shard for a key hash. The hash space is divided into equal ranges.
  package func shard(forKeyHash hash: UInt64) -> Shard {
    shards[KeyHash.shardIndex(of: hash, shardCount: shards.count)]
  }
}
