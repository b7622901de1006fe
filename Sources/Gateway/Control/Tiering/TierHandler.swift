// Handles the route that shows which records of a stream are in object storage.
import Engine
import Wire

enum TierHandler {
  /// Invariant: `earliest <= localFrom <= uploadedTo <= tail`.
  private struct ShardStatus {
    let index: Int
    let earliest, localFrom, uploadedTo, tail: Offset
    let waitingRecords, bytes, storedBytes: Int

    init(_ shard: Shard, _ entry: TierEntry?, isEnabled: Bool) {
      index = shard.index
      earliest = shard.earliest
      localFrom = max(earliest, entry?.evicted ?? .zero)
      uploadedTo = max(localFrom, entry?.end ?? .zero)
      tail = max(uploadedTo, shard.tail)
      waitingRecords = isEnabled ? Int(tail.distance(from: uploadedTo)) : 0
      bytes = entry?.bytes ?? 0
      storedBytes = entry?.storedBytes ?? 0
    }

    var uploadedRecords: Int { Int(uploadedTo.distance(from: earliest)) }

    var document: JSONValue {
      [
        "shard": .int(index), "earliest": "\(earliest)", "local_from": "\(localFrom)",
        "uploaded_to": "\(uploadedTo)", "tail": "\(tail)", "waiting_records": "\(waitingRecords)",
        "bytes": "\(bytes)", "stored_bytes": "\(storedBytes)",
      ]
    }
  }

  /// `GET /v1/streams/{stream}/tier`.
  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let stream = try request.stream()
    try await request.refreshShards(stream.shards, within: .seconds(5))
    let (tier, local) = (request.engine.tier, stream.spec.tier?.local)
    let shards = stream.shards.map {
      ShardStatus($0, tier?.entry(of: $0.id), isEnabled: local != nil)
    }
    func total(_ part: (ShardStatus) -> Int) -> JSONValue {
      .string(String(shards.map(part).reduce(0, +)))
    }
    let document: JSONObject = [
      "available": .bool(tier != nil), "enabled": .bool(local != nil),
      "local": local.map(JSONValue.duration) ?? .null,
      "retention": StreamDocument.retention(of: stream.spec),
      "summary": .string(summary(of: stream.spec)),
      "uploaded_records": total(\.uploadedRecords), "waiting_records": total(\.waitingRecords),
      "bytes": total(\.bytes), "stored_bytes": total(\.storedBytes),
      "shards": .array(shards.map(\.document)),
    ]
    request.respond(document, headers: Request.noCache)
  }

  /// - Throws: `tier_not_configured` if `fields` turn tiering on and the server has no bucket, or
  ///   `feature_unsupported` if another node has none.
  static func checkBucket(for fields: StreamFields, _ engine: Engine) throws(Problem) {
    guard case .set(.some) = fields.tierLocal else { return }
    guard engine.tier == nil else { return try checkOtherNodes(engine) }
    throw Problem(
      .tierNotConfigured,
      "The setting \"tier\" requires a bucket, and the server has none. Start it with "
        + "--tier-url s3://BUCKET/PREFIX, or omit the setting.",
      facts: [("pointer", .text("/tier"))])
  }

  /// Once a stream is tiered, a node without a bucket cannot start and owns no shards.
  private static func checkOtherNodes(_ engine: Engine) throws(Problem) {
    guard let cluster = engine.services.cluster, !engine.catalog.ledger.hasTieredStreams else {
      return
    }
    if let node = cluster.lastView?.nodes.first(where: { !$0.hasBucket }) {
      throw Problem(
        .featureUnsupported,
        "The setting \"tier\" requires a bucket on every node, but node \(node.id) has none. "
          + "Restart it with --tier-url or stop it, and then retry.")
    }
    // Without a quorum, this node does not know the other nodes.
    if let refusal = cluster.refusal { throw Problem(.failed(refusal, applied: .no), of: .stream) }
  }

  /// Explains the combined effect of tiering and retention, because users may expect the bucket to keep everything.
  private static func summary(of spec: StreamSpec) -> String {
    guard let policy = spec.tier else { return "All records are in local storage." }
    var sentences: [String] = []
    if let local = policy.local {
      sentences.append(
        local == .zero
          ? "Records leave local storage once they are uploaded."
          : "Records stay in local storage for \(DurationText.format(local)).")
      if let age = spec.retention.age, age <= local {
        sentences = ["Records expire before they would leave local storage."]
      }
    } else {
      sentences.append("Uploads are turned off. The records in the bucket remain readable.")
    }
    let limits: [String] = [
      spec.retention.age.map { "after \(DurationText.format($0))" },
      spec.retention.bytes.map { "when the stream exceeds \($0) bytes before compression" },
    ].compactMap { $0 }
    sentences.append(
      limits.isEmpty
        ? "Retention is unlimited, so the bucket keeps them until you delete them."
        : "Retention covers both tiers: records are deleted, also from the bucket, "
          + "\(limits.joined(separator: " or ")). Raise the retention to keep them longer.")
    return sentences.joined(separator: " ")
  }
}
