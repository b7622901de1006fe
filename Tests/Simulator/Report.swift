// The result of a simulation, printed as one line on success and with the end of the trace on a violation.

package struct Outcome: Sendable {
  package var seed: UInt64
  /// The `make sim` arguments other than the seed that reproduce the run, each preceded by a space.
  package var options: String
  package var violation: Violation?
  package var steps: Int
  package var traceHash: UInt64
  package var traceLines: Int
  /// The last lines of the trace, for debugging a violation.
  package var lastLines: [String]
  package var counts: Counts

  package var report: String {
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
package struct Counts: Sendable, CustomStringConvertible {
  package var acknowledged = 0
  package var duplicates = 0
  package var refused = 0
  /// Appends that ended with an unknown outcome.
  package var undecided = 0
  package var recordsRead = 0
  package var recordsFollowed = 0
  package var liveSwitches = 0
  package var trims = 0
  package var finds = 0
  package var crashes = 0
  package var opensFailed = 0
  package var streamsDeleted = 0
  package var subscriptions = 0
  /// Records delivered to consumers, and how many of those were redeliveries.
  package var delivered = 0
  package var redelivered = 0
  package var settled = 0
  package var stale = 0
  /// Cancelled pulls, deliveries returned because their response was lost, and closed connections.
  package var cancelled = 0
  package var returned = 0
  package var closed = 0
  /// Webhook delivery attempts.
  package var attempts = 0
  package var deadLetters = 0
  package var seeks = 0
  package var replays = 0
  package var statusChecks = 0
  /// Connector runs that started, and records that were committed together with their state.
  package var runs = 0
  package var committed = 0
  /// Input records of continuous queries whose results were checked.
  package var queried = 0
  /// Batches of erasures, and calls of `removeTrimmed`, that were reported as done.
  package var erasureBatches = 0
  package var trimsRemoved = 0
  package var corruptOpened = 0
  package var corruptRejected = 0
  /// Cluster events: drains, pauses, partitions, lost responses, and notifications of shard moves.
  package var drains = 0
  package var pauses = 0
  package var cuts = 0
  package var responsesLost = 0
  package var moves = 0
  /// Requests that the bucket served.
  package var objectsStored = 0
  package var objectReads = 0
  package var objectsDeleted = 0
  /// Changes of tier entries that committed an object, and that recorded the eviction of retained records.
  package var uploads = 0
  package var evictions = 0
  /// Changes of tier entries that committed merged objects.
  package var merges = 0
  /// Removals that a store reported as done, relocations that were committed, and retired pools that were deleted.
  package var logRemovals = 0
  package var relocations = 0
  package var poolsDeleted = 0
  package init() {}

  package var description: String {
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
    if relocations > 0 {
      text += "; \(logRemovals) removals, \(relocations) relocations, \(poolsDeleted) pools deleted"
    }
    if objectsStored > 0 {
      text += "; \(objectsStored) objects stored, \(objectReads) read, \(objectsDeleted) deleted"
      text += "; \(uploads) uploads committed, \(evictions) evictions, \(merges) merges"
    }
    return text
  }

  package static func += (sum: inout Counts, other: Counts) {
    for part: WritableKeyPath<Counts, Int> in [
      \.acknowledged, \.duplicates, \.refused, \.undecided, \.recordsRead, \.recordsFollowed,
      \.liveSwitches, \.trims, \.finds, \.crashes, \.opensFailed, \.streamsDeleted,
      \.subscriptions, \.delivered, \.redelivered, \.settled, \.stale, \.cancelled, \.returned,
      \.closed, \.attempts, \.deadLetters, \.seeks, \.replays, \.statusChecks, \.runs, \.committed,
      \.erasureBatches, \.trimsRemoved,
      \.corruptOpened, \.corruptRejected, \.drains, \.pauses, \.cuts, \.responsesLost,
      \.moves, \.queried, \.objectsStored, \.objectReads, \.objectsDeleted, \.uploads, \.evictions,
      \.merges, \.logRemovals, \.relocations, \.poolsDeleted,
    ] { sum[keyPath: part] += other[keyPath: part] }
  }
}
