// Describes what a restore from the bucket keeps and loses, as text or as JSON.
import Engine
import Wire

package struct RestoreReport {
  let plan: RestorePlan
  /// Nil for a dry run.
  let directory: String?
  let erasures: ErasureReport

  package init(plan: RestorePlan, erasures: ErasureReport, directory: String?) {
    self.plan = plan
    self.erasures = erasures
    self.directory = directory
  }

  /// The losses that a snapshot cannot list.
  private static let warnings = [
    "Records that were appended after the snapshot and not uploaded are lost too. New records "
      + "reuse their offsets, and cursors beyond the restored records are rejected.",
    "Changes after the snapshot are lost. Repeat any token revocations, deletions, trims and "
      + "closes.",
    "Producer sequences, idempotency keys, inbox delivery IDs and Stream-Seq values are lost, so a "
      + "retried append is stored again.",
    "Subscriptions deliver all records from their restored offsets, including acknowledged ones. "
      + "Their replays, delivery counts and attempt logs are lost.",
  ]

  private var streams: [RestorePlan.RestoredStream] {
    plan.streams.sorted { $0.key < $1.key }.map(\.value)
  }
  private var time: String { RFC3339.text(plan.choice.snapshot.time) }

  private var unknownShards: [(prefix: String, offsets: Range<Offset>)] {
    plan.unknownShards.sorted { $0.key < $1.key }.map { shard, objects in
      let (base, end) = (objects.map(\.base).min() ?? .zero, objects.map(\.end).max() ?? .zero)
      return (TierObject.prefix(store: plan.choice.name.store, shard: shard), base..<end)
    }
  }

  // MARK: Text

  package var text: String {
    let role = SnapshotChoice.role(of: plan.choice.identity)
    var lines = ["Snapshot of \(time), from store \(plan.choice.name.store) (\(role)).", ""]
    for stream in streams {
      let isTiered = stream.document.spec.tier?.local != nil
      lines.append("stream \(stream.document.name)\(isTiered ? "" : " (not tiered)")")
      lines += stream.shards.enumerated().map { "  shard \($0): \(Self.describe($1))" }
    }
    lines += unknownShards.map {
      "not restored: \(Self.describe($0.offsets)) of a stream that is newer than the snapshot. "
        + "Its objects stay in \($0.prefix)"
    }
    lines += plan.effects.map { "\($0.kind) \($0.name): \($0.outcome.rawValue). \($0.detail)" }
    lines += ["", erasures.text, ""] + Self.warnings + ["", nextSteps, ""]
    return lines.joined(separator: "\n")
  }

  private var nextSteps: String {
    guard let directory else { return "This was a dry run. Nothing was written." }
    return """
      Restored to \(directory). Next, run `millrace serve --data \(directory)` with the same \
      --tier-* settings as before.
      Add --tier-take-over to replace the old server, or --rehearse to try out the copy without \
      changing the bucket or delivering webhooks.
      For a cluster, stop that server again and run `millrace migrate`.
      """
  }

  private static func describe(_ offsets: Range<Offset>) -> String {
    offsets.isEmpty
      ? "no records" : "records \(offsets.lowerBound) to \(offsets.upperBound.rawValue - 1)"
  }

  private static func describe(_ shard: RestoredShard) -> String {
    func until(_ time: Timestamp?) -> String { time.map { " (until \(RFC3339.text($0)))" } ?? "" }
    var parts = ["restored \(describe(shard.offsets))\(until(shard.lastObject?.lastTime))"]
    if !shard.lost.isEmpty {
      parts.append("LOST \(describe(shard.lost))\(until(shard.before?.lastRecordAt))")
    }
    if shard.before == nil { parts.append("LOSS UNKNOWN, because the snapshot lacks its tail") }
    parts += shard.gaps.map { "MISSING from the bucket: \(describe($0))" }
    if shard.isClosed { parts.append("closed") }
    return parts.joined(separator: "; ")
  }

  // MARK: JSON

  package var json: String {
    let document: JSONValue = .members([
      "data": directory.map(JSONValue.string) ?? .null,
      "dry_run": .bool(directory == nil),
      "store": .string(plan.choice.name.store),
      "snapshot": .string(plan.choice.name.description),
      "snapshot_at": .string(time),
      "streams": .array(streams.map(Self.stream)),
      "unknown_shards": .array(
        unknownShards.map {
          .members(["prefix": .string($0.prefix), "records": Self.range($0.offsets)])
        }),
      "resources": .array(plan.effects.map(Self.effect)),
      "erasures": erasures.value,
      "warnings": .array(Self.warnings.map(JSONValue.string)),
    ])
    return document.text() + "\n"
  }

  private static func range(_ offsets: Range<Offset>) -> JSONValue {
    guard !offsets.isEmpty else { return .null }
    return .members([
      "from": .string("\(offsets.lowerBound)"), "to": .string("\(offsets.upperBound)"),
    ])
  }

  private static func stream(_ stream: RestorePlan.RestoredStream) -> JSONValue {
    .members([
      "name": .string(stream.document.name),
      "tiered": .bool(stream.document.spec.tier?.local != nil),
      "shards": .array(stream.shards.enumerated().map { shard($1, index: $0) }),
    ])
  }

  private static func shard(_ shard: RestoredShard, index: Int) -> JSONValue {
    func time(_ time: Timestamp?) -> JSONValue { time.map { .string(RFC3339.text($0)) } ?? .null }
    return .members([
      "shard": .int(index), "tail": .string("\(shard.tail)"), "closed": .bool(shard.isClosed),
      "restored": range(shard.offsets), "restored_until": time(shard.lastObject?.lastTime),
      "lost": range(shard.lost),
      "lost_until": time(shard.lost.isEmpty ? nil : shard.before?.lastRecordAt),
      "loss_known": .bool(shard.before != nil), "missing": .array(shard.gaps.map(range)),
    ])
  }

  private static func effect(_ effect: RestorePlan.Effect) -> JSONValue {
    .members([
      "type": .string(effect.kind), "name": .string(effect.name),
      "outcome": .string(effect.outcome.rawValue), "detail": .string(effect.detail),
    ])
  }
}
