// The result of a simulation, printed as one line on success and with the end of the trace on a violation.

public struct Outcome: Sendable {
  public var seed: UInt64
  /// The `make sim` arguments other than the seed that reproduce the run, each preceded by a space.
  public var options: String
  public var violation: Violation?
  public var steps: Int
  public var traceHash: UInt64
  public var traceLines: Int
  /// The last lines of the trace, for debugging a violation.
  public var lastLines: [String]
  public var counts: Counts

  public var report: String {
    let trace = "trace \(String(traceHash, radix: 16)) of \(traceLines) lines"
    guard let violation else { return "seed \(seed): ok, \(steps) steps, \(trace), \(counts)" }
    return """
      \(lastLines.joined(separator: "\n"))
      seed \(seed): VIOLATION at step \(violation.step): \(violation.invariant)
        \(violation.detail)
        \(trace), \(counts)
        to reproduce: make sim SEED=\(seed)\(options)
      """
  }
}

/// Counts of what happened in one or more simulations. They reveal a run that exercised nothing.
public struct Counts: Sendable, CustomStringConvertible {
  public var acknowledged = 0
  public var duplicates = 0
  public var refused = 0
  /// Appends that ended with an unknown outcome.
  public var undecided = 0
  public var recordsRead = 0
  public var recordsFollowed = 0
  public var liveSwitches = 0
  public var trims = 0
  public var finds = 0
  public var crashes = 0
  public var opensFailed = 0
  public var streamsDeleted = 0
  public var subscriptions = 0
  /// Records delivered to consumers, and how many of those were redeliveries.
  public var delivered = 0
  public var redelivered = 0
  public var settled = 0
  public var stale = 0
  /// Cancelled pulls, deliveries returned because their response was lost, and closed connections.
  public var cancelled = 0
  public var returned = 0
  public var closed = 0
  /// Webhook delivery attempts.
  public var attempts = 0
  public var deadLetters = 0
  public var seeks = 0
  public var replays = 0
  public var statusChecks = 0
  /// Connector runs that started, and records that were committed together with their state.
  public var runs = 0
  public var committed = 0
  /// Input records of continuous queries whose results were checked.
  public var queried = 0
  /// Batches of erasures, and calls of `removeTrimmed`, that were reported as done.
  public var erasureBatches = 0
  public var trimsRemoved = 0
  public var corruptOpened = 0
  public var corruptRejected = 0
  /// Cluster events: drains, pauses, partitions, lost responses, and notifications of shard moves.
  public var drains = 0
  public var pauses = 0
  public var cuts = 0
  public var responsesLost = 0
  public var moves = 0
  /// Requests that the bucket served.
  public var objectsStored = 0
  public var objectReads = 0
  public var objectsDeleted = 0
  /// Changes of tier entries that committed an object, and that recorded the eviction of retained records.
  public var uploads = 0
  public var evictions = 0
  /// Changes of tier entries that committed merged objects.
  public var merges = 0
  public init() {}

  public var description: String {
    var text =
      "\(acknowledged) appends acknowledged, \(duplicates) duplicates, \(refused) rejected, "
      + "\(undecided) unknown; \(recordsRead) records read, \(recordsFollowed) followed after "
      + "\(liveSwitches) switches to the live tail; \(trims) trims, \(finds) searches, "
      + "\(streamsDeleted) streams deleted; \(crashes) crashes, \(opensFailed) failed starts"
    if subscriptions > 0 {
      text +=
        "; \(subscriptions) subscriptions, \(delivered) records delivered, "
        + "\(redelivered) redelivered, "
        + "\(attempts) attempts, \(settled) settled, \(stale) stale, \(cancelled) pulls cancelled, "
        + "\(returned) returned, \(closed) closed, \(deadLetters) dead letters, "
        + "\(seeks) seeks, \(replays) replays, \(statusChecks) status checks"
    }
    if runs > 0 { text += "; \(runs) runs of connectors, \(committed) records committed" }
    if queried > 0 { text += "; \(queried) records through queries" }
    if erasureBatches + trimsRemoved > 0 {
      text += "; \(erasureBatches) batches of erasures, \(trimsRemoved) removals of trimmed records"
    }
    if corruptOpened + corruptRejected > 0 {
      text += "; corrupt stores: \(corruptOpened) opened, \(corruptRejected) rejected"
    }
    if drains + pauses + cuts + responsesLost > 0 {
      text +=
        "; \(drains) nodes drained, \(pauses) paused, \(cuts) partitions, "
        + "\(responsesLost) responses lost, "
        + "\(moves) shard move notifications"
    }
    if objectsStored > 0 {
      text += "; \(objectsStored) objects stored, \(objectReads) read, \(objectsDeleted) deleted"
      text += "; \(uploads) uploads committed, \(evictions) evictions, \(merges) merges"
    }
    return text
  }

  public static func += (sum: inout Counts, other: Counts) {
    for part: WritableKeyPath<Counts, Int> in [
      \.acknowledged, \.duplicates, \.refused, \.undecided, \.recordsRead, \.recordsFollowed,
      \.liveSwitches, \.trims, \.finds, \.crashes, \.opensFailed, \.streamsDeleted,
      \.subscriptions, \.delivered, \.redelivered, \.settled, \.stale, \.cancelled, \.returned,
      \.closed, \.attempts, \.deadLetters, \.seeks, \.replays, \.statusChecks, \.runs, \.committed,
      \.erasureBatches, \.trimsRemoved,
      \.corruptOpened, \.corruptRejected, \.drains, \.pauses, \.cuts, \.responsesLost,
      \.moves, \.queried, \.objectsStored, \.objectReads, \.objectsDeleted, \.uploads, \.evictions,
      \.merges,
    ] { sum[keyPath: part] += other[keyPath: part] }
  }
}
