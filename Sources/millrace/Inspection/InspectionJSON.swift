// Formats the results of `inspect` and `verify` as JSON. As in the HTTP API, 64-bit numbers are decimal strings.
import Engine
import Wire

enum InspectionJSON {
  static func text(_ inspection: StoreInspection, of directory: String) -> String {
    let document: JSONValue = .members([
      "data": .string(directory),
      "server": server(inspection.server),
      "damaged": .bool(inspection.isDamaged),
      "streams": .array(inspection.streams.map { stream($0, inspection.tiers) }),
      "subscriptions": .array(inspection.subscriptions.map(subscription)),
      "connectors": .array(inspection.connectors.map(connector)),
      "format": inspection.format.map(JSONValue.int) ?? .null,
      "strays": .array(inspection.strays.map { shard($0, index: nil) }),
      "lanes": .array(inspection.lanes.map(lane)),
      "findings": .array(inspection.findings.map { finding($0, inspection.shardNames) }),
    ])
    guard !inspection.queries.isEmpty else { return document.text() + "\n" }
    var members = document.asObject ?? JSONObject()
    members["queries"] = .array(inspection.queries.map(query))
    return JSONValue.object(members).text() + "\n"
  }

  static func text(_ verification: StoreVerification, of directory: String) -> String {
    let document: JSONValue = .members([
      "data": .string(directory),
      "server": server(verification.server),
      "damaged": .bool(verification.isDamaged),
      "segments": .integer(Int64(verification.segments)),
      "batches": decimal(verification.frames),
      "records": decimal(verification.records),
      "bytes": decimal(verification.bytes),
      "log_batches": verification.server == nil ? decimal(verification.logFrames) : .null,
      "findings": .array(verification.findings.map { finding($0, verification.shardNames) }),
    ])
    guard !verification.tiers.isEmpty else { return document.text() + "\n" }
    let tier: JSONValue = .members([
      "checked": .bool(verification.bucket != nil),
      "records": decimal(verification.tieredRecords),
      "verified_objects": .int(verification.bucket?.objects ?? 0),
      "verified_bytes": decimal(verification.bucket?.bytes ?? 0),
    ])
    return document.merging(["tier": tier]).text() + "\n"
  }

  private static func decimal(_ number: some BinaryInteger) -> JSONValue { .string("\(number)") }
  private static func decimal(_ offset: Offset) -> JSONValue { .string("\(offset)") }

  /// Returns null if no server is running.
  private static func server(_ holder: PosixDisk.Holder?) -> JSONValue {
    guard let holder else { return .null }
    return .members(["process": holder.process.map { .integer(Int64($0)) } ?? .null])
  }

  private static func stream(_ stream: StoreInspection.Stream, _ tiers: [ShardID: TierEntry])
    -> JSONValue
  {
    let shards = stream.shards.enumerated().map { index, local -> JSONValue in
      guard let entry = tiers[local.id] else { return shard(local, index: index) }
      let tier: JSONValue = .members([
        "earliest": decimal(entry.earliest), "uploaded_to": decimal(entry.end),
        "bytes": decimal(entry.bytes), "stored_bytes": decimal(entry.storedBytes),
      ])
      return shard(local, index: index).merging(["tier": tier])
    }
    return .members([
      "name": .string(stream.name),
      "records": decimal(stream.shards.reduce(0) { $0 + $1.records }),
      "bytes": decimal(stream.shards.reduce(0) { $0 + $1.bytes }),
      "retention": .members([
        "age": stream.spec.retention.age.map { .string(DurationText.format($0)) } ?? .null,
        "bytes": stream.spec.retention.bytes.map { decimal($0) } ?? .null,
      ]),
      "shards": .array(shards),
    ])
  }

  private static func subscription(_ subscription: StoreInspection.Subscription) -> JSONValue {
    .members([
      "name": .string(subscription.name),
      "stream": .string(subscription.stream),
      "journal": shard(subscription.journal, index: nil),
    ])
  }

  private static func connector(_ connector: StoreInspection.Connector) -> JSONValue {
    .members([
      "name": .string(connector.name),
      "journal": shard(connector.journal, index: nil),
      "log": shard(connector.log, index: nil),
    ])
  }

  private static func query(_ query: StoreInspection.Query) -> JSONValue {
    .members([
      "name": .string(query.name),
      "kind": .string(query.kind.rawValue),
      "journal": shard(query.journal, index: nil),
    ])
  }

  private static func shard(_ shard: StoreInspection.Shard, index: Int?) -> JSONValue {
    .members([
      "shard": index.map { .integer(Int64($0)) } ?? .null,
      "id": .string("\(shard.id)"),
      "earliest": decimal(shard.earliest),
      "tail": decimal(shard.tail),
      "records": decimal(shard.records),
      "bytes": decimal(shard.bytes),
      "segments": .integer(Int64(shard.segments)),
      "last_timestamp": shard.lastTimestamp.map { .string(RFC3339.text($0)) } ?? .null,
    ])
  }

  private static func lane(_ lane: StoreInspection.Lane) -> JSONValue {
    .members([
      "lane": .integer(Int64(lane.number)),
      "shards": .integer(Int64(lane.shards)),
      "log_files": .integer(Int64(lane.logFiles)),
      "log_bytes": decimal(lane.logBytes),
      "waiting_batches": lane.waiting.map { decimal($0.frames) } ?? .null,
      "waiting_bytes": lane.waiting.map { decimal($0.bytes) } ?? .null,
    ])
  }

  private static func finding(_ finding: StoreFinding, _ names: [ShardID: ShardName])
    -> JSONValue
  {
    .members([
      "severity": .string(finding.severity.rawValue),
      "file": .string(finding.file),
      "offset": finding.position.map { decimal($0) } ?? .null,
      "what": .string(finding.what),
      "lost": records(finding.losses, names),
    ])
  }

  private static func records(_ records: [RecordLoss], _ names: [ShardID: ShardName])
    -> JSONValue
  {
    .array(
      records.map { some in
        .members([
          "stream": names[some.shard]?.stream.map { .string($0) } ?? .null,
          "shard": names[some.shard]?.index.map { .integer(Int64($0)) } ?? .null,
          "subscription": names[some.shard]?.subscription.map { .string($0) } ?? .null,
          "connector": names[some.shard]?.connector.map { .string($0) } ?? .null,
          "shard_id": .string("\(some.shard)"),
          "from": decimal(some.offsets.lowerBound),
          "to": decimal(some.offsets.upperBound),
          "bytes": decimal(some.bytes),
        ])
      })
  }
}
