// Verifies the records of an open shard as NATS stores them, without the caches that readers use.
import StorageCore
import Wire

/// A record, and the message from which it can be fetched.
package struct ScanPosition: Sendable {
  package var offset: Offset
  fileprivate var sequence: UInt64
  /// The log that `sequence` refers to.
  fileprivate var log: ShardLogID
}

package enum ScanOutcome: Sendable {
  case intact(upTo: ScanPosition, bytes: Int)
  /// NATS has later messages, but not those with these records.
  case missing(Range<Offset>)
  case unreadable(Range<Offset>, reason: String)
  /// The log has no record at the requested offset, and continues at this one.
  case trimmed(earliest: Offset)
  case notOpen
}

/// One fetch with its retries. Confined to the shard's executor.
final class RecordScan {
  private let shard: ReplicatedShard
  private let loop: StoreLoop
  private let from: Offset
  private let reply: (ScanOutcome) -> Void
  /// Where each attempt starts, which is not after `from`.
  private var start: ScanPosition?
  private var backoff: JitteredBackoff
  private var failingSince: Duration?

  init(
    _ shard: ReplicatedShard, from: Offset, after previous: ScanPosition?,
    reply: @escaping (ScanOutcome) -> Void
  ) {
    self.shard = shard
    self.from = from
    self.reply = reply
    loop = shard.loop
    start = previous?.offset == from ? previous : nil
    backoff = JitteredBackoff(seed: from.rawValue)
  }

  /// Returns nil after replying if the shard was closed or the record was trimmed.
  private func currentState() -> ShardLogState? {
    guard let writer = shard.writer, writer.end == nil, from < writer.state.tail else {
      reply(.notOpen)
      return nil
    }
    if from >= writer.state.earliest { return writer.state }
    reply(.trimmed(earliest: writer.state.earliest))
    return nil
  }

  func fetch(at sequence: UInt64? = nil, isAfterGap: Bool = false) {
    guard let state = currentState() else { return }
    shard.lastUse = loop.time.monotonic
    let range = state.index.range(containing: from)
    let log = shard.locator.log
    if self.start?.log != log { self.start = nil }
    let start = self.start ?? ScanPosition(offset: range.offset, sequence: range.sequence, log: log)
    let validator = FetchValidator(
      shard: shard.id, names: shard.names, start: start.offset, first: sequence ?? start.sequence,
      last: state.sequence, tail: state.tail, fencedSequences: state.fencedSequences,
      isAfterGap: isAfterGap)
    let fetched = loop.executor.confine { [self] (outcome: FetchValidator.Outcome) in
      if log == shard.locator.log { handle(outcome, startingAt: start.offset) } else { fetch() }
    }
    shard.messages.read(from: validator.first, snapshotsOnly: false, on: loop.reader) {
      fetched(validator.check($0))
    }
  }

  private func handle(_ outcome: FetchValidator.Outcome, startingAt offset: Offset) {
    guard let state = currentState() else { return }
    let (first, log) = (max(offset, state.earliest), shard.messages.name)
    switch outcome {
    case .run(let run) where run.end <= from: skip(to: run.end, at: run.next)
    case .gone(let end, let next) where end <= from: skip(to: end, at: next)
    case .noRecords(let next, let isAfterGap): fetch(at: next, isAfterGap: isAfterGap)
    case .run(let run):
      let bytes = run.messages.reduce(0) { $1.end > from ? $0 + $1.byteCount : $0 }
      let end = ScanPosition(offset: run.end, sequence: run.next, log: shard.locator.log)
      reply(.intact(upTo: end, bytes: bytes))
    case .gone(let end, _):
      retry(for: ReplicatedShardReader.gapTimeout, else: .missing(first..<end))
    case .missing(let corruption?):
      let end = state.index.end(ofRangeContaining: from) ?? state.tail
      retry(
        for: ReplicatedShardReader.maxWait,
        else: .unreadable(first..<end, reason: corruption.reason))
    case .missing(nil):
      retry(
        for: loop.options.lostAfter,
        else: .unreadable(
          first..<state.tail, reason: "no replica of the log \(log) returns the records"))
    }
  }

  private func skip(to offset: Offset, at sequence: UInt64) {
    start = ScanPosition(offset: offset, sequence: sequence, log: shard.locator.log)
    failingSince = nil
    fetch()
  }

  /// Another replica may have the records.
  private func retry(for time: Duration, else outcome: ScanOutcome) {
    let since = failingSince ?? loop.time.monotonic
    guard loop.time.monotonic - since < time else { return reply(outcome) }
    failingSince = since
    let scan = Confined(self, to: loop.executor)
    loop.executor.schedule(after: backoff.next()) { scan.value.fetch() }
  }
}
