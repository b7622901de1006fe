// The interface to a shard's messages, and its implementation for a shard that has a NATS stream of its own.
import StorageCore
import Wire

/// A shard's messages, numbered from 1 without gaps wherever they are stored. The methods behave like those of
/// `ReplicatedLogs`, and are called on the shard's executor.
protocol ShardMessages {
  /// The log that appends go to, for error messages.
  var name: String { get }
  func append(_ append: LogAppend, reply: @escaping LogCompletion<UInt64>)
  func read(
    from sequence: UInt64, snapshotsOnly: Bool, on reader: any Executor,
    reply: @escaping LogCompletion<[LoggedMessage]>)
  func lastSnapshot(reply: @escaping LogCompletion<LoggedMessage?>)
  /// Deletes frame messages and snapshot parts below these sequence numbers, where `frames <= snapshots`.
  func purge(frames: UInt64, snapshots: UInt64)
}

struct DedicatedLog: ShardMessages, Sendable {
  private let names: ShardLogNames
  /// The subjects to report, if they differ from the stored ones.
  private let originalNames: ShardLogNames?
  private let context: LogContext
  /// The number of messages that the shard wrote to a pool before this log's first one.
  var base: UInt64 = 0

  init(_ log: ShardLogID, _ context: LogContext) {
    names = ShardLogNames(log)
    originalNames = log.number == 0 ? nil : ShardLogNames(log.shard)
    self.context = context
  }

  var name: String { names.log.text }

  func create(reply: @escaping LogCompletion<Void>) {
    let settings = ReplicatedLogSettings(subjects: [names.frames, names.snapshots])
    context.logs.create(names.log, settings, on: context.executor, reply: reply)
  }

  func exists(reply: @escaping LogCompletion<Bool>) {
    lastSnapshot { reply($0.failure == .noLog ? .success(false) : $0.map { _ in true }) }
  }

  func append(_ append: LogAppend, reply: @escaping LogCompletion<UInt64>) {
    var expectation = append.expectation
    if case .last(let sequence) = expectation {
      guard sequence >= base else {
        return context.executor.execute { reply(.failure(.sequenceMoved)) }
      }
      expectation = .last(sequence - base)
    }
    context.logs.append(
      append.payload, to: append.isSnapshot ? names.snapshots : names.frames, of: names.log,
      if: expectation, messageID: append.id, isRemoval: false, on: context.executor
    ) { [base] in reply($0.map { $0 + base }) }
  }

  func read(
    from sequence: UInt64, snapshotsOnly: Bool, on reader: any Executor,
    reply: @escaping LogCompletion<[LoggedMessage]>
  ) {
    context.logs.read(
      names.log, subject: snapshotsOnly ? names.snapshots : nil,
      from: max(sequence, base + 1) - base,
      bytesMax: context.options.fetchBytes, on: reader
    ) { reply($0.map { $0.map(renumbered) }) }
  }

  func lastSnapshot(reply: @escaping LogCompletion<LoggedMessage?>) {
    context.logs.last(names.log, subject: names.snapshots, on: context.executor) {
      reply($0.map { $0.map(renumbered) })
    }
  }

  private func renumbered(_ message: LoggedMessage) -> LoggedMessage {
    var message = message
    message.sequence += base
    if let originalNames {
      let isSnapshot = message.subject == names.snapshots
      message.subject = isSnapshot ? originalNames.snapshots : originalNames.frames
    }
    return message
  }

  /// Failures are ignored, because the next purge covers the same messages.
  func purge(frames: UInt64, snapshots: UInt64) {
    for (subject, sequence) in [(names.frames, frames), (names.snapshots, snapshots)]
    where sequence > base {
      context.logs.purge(names.log, subject: subject, below: sequence - base, on: context.executor)
      { _ in }
    }
  }
}

/// What the logs of one event loop's shards share.
final class LogContext: Sendable {
  let logs: any ReplicatedLogs
  let options: JetStreamOptions
  let executor: any Executor
  let time: any TimeSource
  let pools: PoolDirectory
  let purges: Confined<PurgeQueue>
  let relocations: Relocations

  init(
    _ logs: any ReplicatedLogs, _ options: JetStreamOptions, _ pools: PoolDirectory,
    _ relocations: Relocations, time: any TimeSource, on executor: any Executor
  ) {
    self.relocations = relocations
    self.logs = logs
    self.options = options
    self.executor = executor
    self.time = time
    self.pools = pools
    purges = Confined(PurgeQueue(pools, on: executor), to: executor)
  }

  var registry: CreatedLogRegistry { CreatedLogRegistry(logs: logs, executor: executor) }
  var relocated: RelocationRegistry { RelocationRegistry(context: self) }
}
