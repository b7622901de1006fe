// Handles `GET /v1/cluster/verification`, each page of which verifies the next shards of a cluster.
import Engine
import Wire

enum VerificationHandler {
  /// The number of shards that are verified at a time. Each needs the memory of one fetch on its owner.
  private static let concurrentMax = 8

  /// The contents of a page token. Nodes keep no state, so any of them can continue a verification.
  private struct Position {
    /// The shards up to this one have been started.
    var last: ShardID?
    /// The highest shard ID at the start, so that new streams cannot keep a verification from ending.
    var end: ShardID?
    var unfinished: [VerificationStep] = []

    init(_ text: String?) throws(Problem) {
      guard let parts = text?.split(separator: ",") else { return }
      let steps = parts.compactMap { VerificationStep(text: $0) }
      guard steps.count == parts.count, (2...concurrentMax + 2).contains(steps.count) else {
        throw Page.invalidToken
      }
      (last, end, unfinished) = (steps[0].shard, steps[1].shard, Array(steps[2...]))
    }

    var text: String {
      ([last, end].compactMap { $0?.description } + unfinished.map(\.text)).joined(separator: ",")
    }
  }

  nonisolated(nonsending) static func get(_ request: Request) async throws(Problem) {
    let query = try request.query(["page_size", "page_token", "bucket"])
    let (page, includesBucket) = (try Page(query), try query.flag("bucket") ?? true)
    var position = try Position(page.after)
    let engine = request.engine
    guard let index = engine.services.cluster?.shards else {
      throw Problem(
        .featureUnsupported,
        "This is a single server. Run `millrace verify DIR` with its data directory.")
    }
    var waiting = try await request.compute { [last = position.last, end = position.end] in
      index.sortedIDs(after: last, through: end)[...]
    }
    position.end = position.end ?? waiting.last
    let (labels, clock) = (ShardLabels(engine), request.loop.gateway.clock)
    let deadline = clock.monotonic + VerificationStep.duration
    var (findings, shards, records, bytes) = ([JSONObject](), 0, Int64(0), Int64(0))
    while shards < page.size, clock.monotonic < deadline {
      var steps = exchange(&position.unfinished, with: [])
      while steps.count < min(concurrentMax, page.size - shards), let id = waiting.popFirst() {
        steps.append(VerificationStep(shard: id))
        position.last = id
      }
      if steps.isEmpty { break }
      for (step, answer) in zip(steps, await run(steps, includesBucket: includesBucket, request)) {
        findings += try self.findings(
          in: answer, of: index[step.shard].flatMap { labels[$0.shard] })
        records += answer["records"]?.asInteger ?? 0
        bytes += answer["bytes"]?.asInteger ?? 0
        let next = answer["next"]?.asString.flatMap { VerificationStep(text: $0) }
        if let next { position.unfinished.append(next) } else { shards += 1 }
      }
    }
    let remaining = waiting.count + position.unfinished.count
    request.respond(
      page, findings, next: remaining > 0 ? position.text : nil,
      members: [
        "shards": .int(shards), "shards_remaining": .int(remaining),
        "records": .string(String(records)), "bytes": .string(String(bytes)),
      ], document: { $0 })
  }

  nonisolated(nonsending) private static func run(
    _ steps: [VerificationStep], includesBucket: Bool, _ request: Request
  ) async -> [JSONValue] {
    await request.wait { reply in
      let all = JoinAll<JSONValue>(steps.count, then: reply)
      for (index, step) in steps.enumerated() {
        step.send(includesBucket: includesBucket, request.engine, on: request.executor) {
          all.finish(index, $0)
        }
      }
    }
  }

  private static func findings(in answer: JSONValue, of label: ShardLabels.Label?)
    throws(Problem) -> [JSONObject]
  {
    guard let label else { return [] }
    if let reason = answer["interrupted"]?.asString {
      throw Problem(.nodeUnreachable, label.sentence("cannot be verified now: \(reason)"))
    }
    return (answer["damage"]?.asArray ?? []).map { damage in
      [
        "resource": label.resource.document, "shard": label.index.map(JSONValue.int) ?? .null,
        "offsets": damage["offsets"] ?? .null,
        "message": .string(label.sentence(damage["predicate"]?.asString ?? "cannot be read")),
      ]
    }
  }
}
