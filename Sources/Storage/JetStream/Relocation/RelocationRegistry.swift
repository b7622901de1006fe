// Records each relocated shard's current log, and the pools that are retired.
import NIOCore
import StorageCore
import Wire

/// Replies on the context's executor. A lookup can return an outdated entry, but `update` cannot.
///
/// The log is not compacted by NATS, because a backup must still find the entries that its cut had.
///
/// Relocations and pools are repeated in the log `made`, so that either log can be rebuilt from the other. The shards'
/// logs cannot serve for that, because an abandoned copy looks like a committed one.
struct RelocationRegistry {
  struct Entry: Sendable {
    /// The sequence number of the entry's message, or 0 if there is none.
    var revision: UInt64 = 0
    /// The latest owner that has looked for former logs, or 0. Earlier owners can no longer start a copy.
    var epoch = Epoch(0)
    /// The pools in which the shard or a copy of it has had messages.
    var pools: [PoolID] = []
    /// Written before the previous log is deleted. Until then, only that log's marker may name the new one.
    var relocation: Relocation?
    /// Whether only one of the two logs has `relocation`, until the next `update`.
    var needsRepair = false
    /// The sequence number of the spare entry in `made` and the number of its log, or zeros.
    fileprivate var spare: (revision: UInt64, number: UInt64) = (0, 0)
    fileprivate var sparePools: Set<PoolID> = []

    fileprivate var number: UInt64 { relocation?.log.number ?? 0 }

    fileprivate mutating func merge(spare other: Entry) {
      (spare, needsRepair) = ((other.revision, other.number), other.number != number)
      (sparePools, epoch) = (Set(other.pools), max(epoch, other.epoch))
      // An abandoned copy adds a pool without changing the number.
      for pool in other.pools { add(pool) }
      if other.number > number { relocation = other.relocation }
    }

    mutating func add(_ pool: PoolID?) {
      if let pool, !pools.contains(pool) { pools.append(pool) }
    }
  }

  private static let log = ReplicatedLogName.relocations
  private static let spareLog = CreatedLogRegistry.log
  private static let settings = ReplicatedLogSettings(subjects: ["moved.>"])
  let context: LogContext

  private var executor: any Executor { context.executor }
  private static func subject(_ shard: ShardID) -> String { "moved.\(shard)" }
  private static func subject(_ pool: PoolID) -> String { "moved.pool.\(pool.number)" }
  private static func spareSubject(_ shard: ShardID) -> String { "made.moved.\(shard)" }

  func entry(of shard: ShardID, reply: @escaping LogCallback<Entry>) {
    let reply = executor.confine(reply)
    let both = JoinAll<Result<Entry, ReplicatedLogError>>(2) { results in
      guard case .success(var entry) = results[0] else { return reply(results[0]) }
      guard case .success(let spare) = results[1] else { return reply(results[1]) }
      entry.merge(spare: spare)
      reply(.success(entry))
    }
    read(shard, at: Self.subject(shard), of: Self.log) { both.finish(0, $0) }
    read(shard, at: Self.spareSubject(shard), of: Self.spareLog) { both.finish(1, $0) }
  }

  private func read(
    _ shard: ShardID, at subject: String, of log: ReplicatedLogName,
    reply: @escaping LogCallback<Entry>
  ) {
    let received: LogCallback<LoggedMessage?> = { result in
      guard case .success(let message?) = result else {
        return reply(result.failure == .noLog ? .success(Entry()) : result.map { _ in Entry() })
      }
      let corrupt = ReplicatedLogError.refused(
        "the entry of shard \(shard) in the log \(log.text) is corrupt")
      reply(Self.decode(message, of: shard).map { .success($0) } ?? .failure(corrupt))
    }
    context.logs.last(log, subject: subject, on: executor, reply: executor.confine(received))
  }

  private static func decode(_ message: LoggedMessage, of shard: ShardID) -> Entry? {
    let lines = String(buffer: message.payload).split(separator: "\n")
    guard let first = lines.first, let numbers = Relocation.numbers(in: first),
      let epoch = numbers.first
    else { return nil }
    let relocation = lines.count > 1 ? Relocation(shard, text: lines[1]) : nil
    guard lines.count == (relocation == nil ? 1 : 2) else { return nil }
    return Entry(
      revision: message.sequence, epoch: Epoch(epoch),
      pools: numbers.dropFirst().map { PoolID($0) }, relocation: relocation)
  }

  /// Replaces the entry if it has not changed since it was read, and replies with the new one. Fails with
  /// `.sequenceMoved` otherwise.
  /// - Parameter run: a unique random number.
  /// - Parameter mayCreate: false to fail with `.noLog` if the registry does not exist yet.
  /// - Parameter change: returns an error to leave the entry unchanged.
  func update(
    _ shard: ShardID, run: UInt64, mayCreate: Bool = true, reply: @escaping LogCallback<Entry>,
    change: @escaping (inout Entry) -> ReplicatedLogError?
  ) {
    entry(
      of: shard,
      reply: onLocalSuccess(else: reply) { (found: Entry) in
        var entry = found
        if let error = change(&entry) { return reply(.failure(error)) }
        var text = Relocation.text(of: [entry.epoch.rawValue] + entry.pools.map(\.number))
        if let relocation = entry.relocation { text += "\n" + relocation.text }
        let subject = Self.subject(shard)
        append(
          text, to: subject, after: found.revision, run: run, mayCreate: mayCreate,
          reply: onLocalSuccess(else: reply) { (revision: UInt64) in
            if found.revision > 0 {
              context.logs.purge(Self.log, subject: subject, below: revision, on: executor) { _ in }
            }
            entry.revision = revision
            guard entry.number > found.spare.number || Set(entry.pools) != found.sparePools else {
              return reply(.success(entry))
            }
            append(
              text, to: Self.spareSubject(shard), of: Self.spareLog, after: found.spare.revision,
              run: run
            ) { reply($0.map { _ in entry }) }
          })
      })
  }

  func remove(_ shard: ShardID, reply: @escaping LogCallback<Void>) {
    context.logs.purgeAll(
      Self.spareLog, subject: Self.spareSubject(shard), on: executor,
      reply: onLocalSuccess(else: reply) {
        context.logs.purgeAll(Self.log, subject: Self.subject(shard), on: executor, reply: reply)
      })
  }

  // MARK: Retired pools

  func add(retired pool: PoolID, run: UInt64, reply: @escaping LogCallback<Void>) {
    append("", to: Self.subject(pool), after: 0, run: run) { result in
      reply(result.failure == .sequenceMoved ? .success(()) : result.map { _ in })
    }
  }

  func retiredPools(reply: @escaping LogCallback<[PoolID]>) {
    guard context.relocations.isEnabled else { return executor.deliver(.success([]), to: reply) }
    let received: LogCallback<LogUsage> = { result in
      reply(result.failure == .noLog ? .success([]) : result.map { $0.numbers.map { PoolID($0) } })
    }
    context.logs.usage(
      of: Self.log, listing: "moved.pool.*", on: executor, reply: executor.confine(received))
  }

  func remove(retired pool: PoolID, reply: @escaping LogCallback<Void>) {
    context.logs.purgeAll(Self.log, subject: Self.subject(pool), on: executor, reply: reply)
  }

  private func append(
    _ text: String, to subject: String, of log: ReplicatedLogName = .relocations,
    after revision: UInt64, run: UInt64,
    mayCreate: Bool = true, reply: @escaping LogCallback<UInt64>
  ) {
    let appended: LogCallback<UInt64> = { result in
      guard result.failure == .noLog, mayCreate else { return reply(result) }
      context.logs.create(
        log, log == Self.log ? Self.settings : CreatedLogRegistry.settings, on: executor,
        reply: executor.confine(else: reply) {
          append(
            text, to: subject, of: log, after: revision, run: run, mayCreate: false, reply: reply)
        })
    }
    context.logs.append(
      text.isEmpty ? [] : [ByteBuffer(string: text)], to: subject, of: log,
      if: .lastOfSubject(revision), messageID: "\(subject).\(revision).\(String(run, radix: 16))",
      isRemoval: false, on: executor, reply: executor.confine(appended))
  }
}

extension ReplicatedLogName {
  /// The log of the `RelocationRegistry`.
  package static let relocations = ReplicatedLogName("moved")
}
