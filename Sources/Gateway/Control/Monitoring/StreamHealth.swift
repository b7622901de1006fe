// Derives the problems of streams: failing transfers to or from the bucket, and erasures that do not complete.
import Engine
import Wire

enum StreamHealth {
  /// How long the removal of erased bytes may take once nothing holds it back. It allows for one upload interval.
  private static let removalTimeMax = Duration.seconds(2 * 3600)

  static func problems(in gateway: Gateway, now: Timestamp) -> [HealthProblem] {
    let (engine, node) = (gateway.engine, gateway.cluster.report.node)
    // Only the owner of a stream's first shard reports its erasures.
    let erasing = engine.streamsWithPendingErasures.filter {
      engine.home(of: $0.shards[0]) == .here
    }
    return tierFailures(in: engine) + erasing.compactMap { stuckErasure(of: $0, engine, now: now) }
      + CascadeStatus.problems(in: engine, removalTimeMax: removalTimeMax, now: now)
      + IncompleteErasures.problems(in: engine)
      + CascadeStatus.overdueSweeps(on: node, engine, removalTimeMax: removalTimeMax, now: now)
  }

  /// Returns one problem for each stream, with its most serious failure on this node.
  static func tierFailures(
    in engine: Engine, of kinds: [TierFailure.Kind] = TierFailure.Kind.allCases
  ) -> [HealthProblem] {
    var reported: Set<String> = []
    let failures = (engine.tier?.failures ?? []).filter { kinds.contains($0.kind) }.sorted {
      (-$0.kind.rawValue, $0.since) < (-$1.kind.rawValue, $1.since)
    }
    return failures.filter { reported.insert($0.stream).inserted }.map { failure in
      let (condition, nextStep) = describe(failure.kind)
      return HealthProblem(
        kind: .tierFailing, severity: failure.kind == .merge ? .warning : .critical,
        resource: .init(kind: .stream, name: failure.stream), since: failure.since,
        message: condition + " " + HealthProblem.sentence(failure.reason), nextStep: nextStep)
    }
  }

  private static func describe(_ kind: TierFailure.Kind) -> (condition: String, nextStep: String) {
    switch kind {
    case .merge:
      (
        "Small objects cannot be merged, so reads of old records become slower.",
        "Fix the reported cause; the server retries automatically."
      )
    case .upload:
      (
        "Records cannot move to the bucket.",
        "Fix the reported cause; the server retries automatically. Watch the free disk space, "
          + "because records stay in local storage until they are uploaded."
      )
    case .objects:
      (
        "The stream's objects in the bucket are unavailable.",
        "Fix the reported cause; the server retries automatically. If objects are missing, restore "
          + "them, and check that no lifecycle rule of the bucket deletes them."
      )
    case .erasure:
      (
        "The stream was deleted, but its erased records may still be in the bucket.",
        "Fix the reported cause. The removal then continues automatically."
      )
    case .corruption:
      (
        "An object in the bucket is corrupt, so some records cannot be read.",
        "Run `millrace verify` to find the affected records. Restore the object from an earlier "
          + "version or a replica of the bucket, or trim the stream past it."
      )
    }
  }

  private static func stuckErasure(of stream: Stream, _ engine: Engine, now: Timestamp)
    -> HealthProblem?
  {
    guard let status = engine.erasureStatus(of: stream), let oldest = status.pending.first
    else { return nil }
    let elapsed = now - (status.startsBy ?? oldest.requestedAt)
    guard elapsed > removalTimeMax else { return nil }
    return HealthProblem(
      kind: .erasureStuck, severity: .warning, resource: .init(kind: .stream, name: stream.name),
      since: oldest.requestedAt,
      message: "Erased records are unreadable, but their bytes are still stored after "
        + "\(HealthProblem.text(now - oldest.requestedAt)). \(status.waitingFor ?? "")",
      nextStep: "Fix the reported cause. The removal then continues automatically.")
  }
}
