// Asks the owner of a shard, on any node, to verify the next part of it.
import Engine
import Wire

struct VerificationStep: Sendable {
  /// How long an owner verifies records before it responds.
  static let duration = Duration.seconds(2)
  /// Allows for the store's retries while it opens, reads and replays a log that does not respond.
  private static let timeout = Duration.seconds(100)
  /// An interrupted step is repeated for this long, which covers a failover.
  private static let retryTime = Duration.seconds(30)

  var shard: ShardID
  /// Nil for the first step.
  var offsets: Range<Offset>?

  /// `SHARD` or `SHARD.FROM.END`.
  var text: String { "\(shard)" + (offsets.map { ".\($0.lowerBound).\($0.upperBound)" } ?? "") }

  /// Replies on any thread. The answer has `interrupted` with the reason if the step has no result.
  func answer(
    includesBucket: Bool, _ engine: Engine, reply: @escaping @Sendable (JSONValue) -> Void
  ) {
    guard let entry = engine.services.cluster?.shards[shard]
    else { return reply(["interrupted": "its owner does not know the shard yet"]) }
    Task {
      do throws(ShardCheck.Interruption) {
        let progress = try await ShardCheck(entry.shard, in: engine).run(
          offsets, includesBucket: includesBucket, for: Self.duration)
        let next = VerificationStep(shard: shard, offsets: progress.remaining)
        reply([
          "records": .int(progress.records), "bytes": .int(progress.bytes),
          "damage": .array(progress.damage.map(Self.document)),
          "next": progress.remaining.isEmpty ? .null : .string(next.text),
        ])
      } catch {
        reply(["interrupted": .string(error.reason)])
      }
    }
  }

  private static func document(of damage: ShardDamage) -> JSONValue {
    var document: JSONObject = ["predicate": .string(damage.predicate)]
    if let offsets = damage.offsets {
      document["offsets"] = [
        "start": .string(offsets.lowerBound.description),
        "end": .string(offsets.upperBound.description),
      ]
    }
    return .object(document)
  }

  /// Replies on any thread with the owner's answer, which is empty for a deleted shard. Call it on `executor`.
  func send(
    includesBucket: Bool, _ engine: Engine, until deadline: Duration? = nil,
    on executor: any Executor, reply: @escaping @Sendable (JSONValue) -> Void
  ) {
    guard let cluster = engine.services.cluster, let entry = cluster.shards[shard] else {
      return reply([:])
    }
    let finish: @Sendable (JSONValue) -> Void = { answer in
      let now = engine.services.time.monotonic
      let deadline = deadline ?? now + Self.retryTime
      guard answer["interrupted"] != nil, now < deadline, !engine.hasStopped else {
        return reply(answer)
      }
      executor.schedule(after: .milliseconds(250)) {
        send(includesBucket: includesBucket, engine, until: deadline, on: executor, reply: reply)
      }
    }
    switch engine.home(of: entry.shard) {
    case .here: answer(includesBucket: includesBucket, engine, reply: finish)
    case .nowhere(let reason): finish(["interrupted": .string(reason)])
    case .node(let node):
      engine.pollOtherNodes(
        NodeQuestion.verify(self, includesBucket: includesBucket).message, only: node,
        within: Self.timeout, on: executor, decode: { try? JSONValue.parse($0) },
        reply: { poll in
          finish(
            poll.answers.first?.answer ?? ["interrupted": .string("node \(node) did not respond")])
        })
    }
  }
}

extension VerificationStep {
  init?(text: some StringProtocol) {
    let parts = text.split(separator: ".", omittingEmptySubsequences: false)
    let numbers = parts.compactMap { UInt64($0) }
    guard numbers.count == parts.count,
      numbers.count == 1 || numbers.count == 3 && numbers[1] <= numbers[2]
    else { return nil }
    shard = ShardID(numbers[0])
    offsets = numbers.count == 3 ? Offset(numbers[1])..<Offset(numbers[2]) : nil
  }
}
