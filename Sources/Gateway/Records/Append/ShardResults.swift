// Combines the results of an append to several shards into one result.
import GatewayCore
import Wire

struct ShardResults {
  private(set) var appended: [(shard: Int, appended: Appended)] = []
  private var failed: [(shard: Int, problem: Problem)] = []

  init(
    _ shards: [Shard], _ results: [Result<Appended, AppendError>], quotaProblem: Problem? = nil,
    now: Timestamp
  ) {
    for (shard, result) in zip(shards, results) {
      switch result {
      case .success(let success): appended.append((shard.index, success))
      case .failure(let error):
        let problem = error.standingFor(quotaProblem) ?? Problem(error, by: shard, now: now)
        failed.append((shard.index, problem))
      }
    }
  }

  /// Nil if every shard succeeded. Otherwise `partly_applied` if any shard may have stored records, or else the error
  /// of one shard. A permanent error takes precedence, because the client has to act on it.
  var problem: Problem? {
    guard let first = failed.first else { return nil }
    let shardCount = appended.count + failed.count
    if shardCount == 1 { return first.problem }
    let permanent = failed.first { !$0.problem.retryable }
    var problem = (permanent ?? first).problem
    if !appended.isEmpty || failed.contains(where: { $0.problem.applied != .no }) {
      let nextStep =
        permanent.map {
          "Shard \($0.shard) failed with an error that a retry cannot fix: \($0.problem.detail)"
        } ?? "Retry the same request with the same producer headers or idempotency key."
      problem = Problem(
        .partlyApplied,
        "Records were appended to \(appended.count) of \(shardCount) shards. \(nextStep)",
        applied: .maybe)
      problem.isFinal = permanent != nil
    }
    problem.facts.append(("shards", .json(document.text())))
    return problem
  }

  private var document: JSONValue {
    var items: [Int: JSONValue] = [:]
    for (shard, success) in appended {
      items[shard] = [
        "shard": .int(shard), "applied": "yes", "start": "\(success.offsets.lowerBound)",
        "end": "\(success.offsets.upperBound)",
      ]
    }
    for (shard, problem) in failed {
      items[shard] = [
        "shard": .int(shard), "applied": .string(problem.applied.rawValue),
        "code": .string(problem.errorCode.rawValue),
      ]
    }
    return .array(items.sorted { $0.key < $1.key }.map(\.value))
  }
}
