// Records where each shard's first log was created, so that all nodes agree and a lost log is not recreated empty.
//
// A shard's entry is written before its first record is acknowledged, never changes, and is removed with the log.
import NIOCore
import StorageCore
import Wire

enum LogLocation: Sendable, Equatable {
  case dedicated
  case pooled(PoolID)
}

/// Replies on `executor`. A lookup can miss a recent entry, so only a successful `add` proves that there was none.
struct CreatedLogRegistry {
  static let log = ReplicatedLogName("made")
  static let settings = ReplicatedLogSettings(subjects: ["made.>"], keepsLastOnly: true)
  /// The entry of a pool from which no deleted shard has been purged.
  private static let clean = "clean"
  let logs: any ReplicatedLogs
  let executor: any Executor

  private static func subject(_ shard: ShardID) -> String { "made.\(shard)" }
  private static func subject(_ pool: PoolID) -> String { "made.pool.\(pool.number)" }

  func location(of shard: ShardID, reply: @escaping LogCallback<LogLocation?>) {
    entry(
      Self.subject(shard),
      reply: onLocalSuccess(else: reply) { entry in
        guard let payload = entry?.payload else { return reply(.success(nil)) }
        guard payload.readableBytes > 0 else { return reply(.success(.dedicated)) }
        guard let number = UInt64(String(buffer: payload)) else {
          return reply(.failure(.refused("the entry of shard \(shard) in the log made is corrupt")))
        }
        reply(.success(.pooled(PoolID(number))))
      })
  }

  /// Replies with false if the shard already has an entry.
  /// - Parameter run: a unique random number.
  func add(
    _ shard: ShardID, at location: LogLocation, run: UInt64, reply: @escaping LogCallback<Bool>
  ) {
    let value = if case .pooled(let pool) = location { "\(pool.number)" } else { "" }
    add(Self.subject(shard), value, run: run, reply: reply)
  }

  func remove(_ shard: ShardID, reply: @escaping LogCallback<Void>) {
    logs.purgeAll(Self.log, subject: Self.subject(shard), on: executor, reply: reply)
  }

  // MARK: Pools

  /// A pool is registered only while all pooled shards are, so its entry proves that the registry was not lost.
  func contains(_ pool: PoolID, reply: @escaping LogCallback<Bool>) {
    entry(Self.subject(pool)) { reply($0.map { $0 != nil }) }
  }

  /// - Parameter isClean: whether the pool has never had a message, and every node calls `noteDeletion`.
  func add(_ pool: PoolID, isClean: Bool, run: UInt64, reply: @escaping LogCallback<Void>) {
    add(Self.subject(pool), isClean ? Self.clean : "", run: run) { reply($0.map { _ in }) }
  }

  /// Must succeed before a deleted shard is purged from the pool, whose files keep its bytes.
  func noteDeletion(in pool: PoolID, reply: @escaping LogCallback<Void>) {
    replaceIfClean(pool, with: "") { result in
      // The purge must be able to free space. The next survey registers the pool again, and not as clean.
      if case .failure(.full) = result { return remove(pool, reply: reply) }
      reply(result.map { _ in })
    }
  }

  /// Writes the entry again, because a lookup can be outdated.
  func confirmIsClean(_ pool: PoolID, reply: @escaping LogCallback<Bool>) {
    replaceIfClean(pool, with: Self.clean, reply: reply)
  }

  /// Replies with whether the pool was clean.
  private func replaceIfClean(
    _ pool: PoolID, with value: String, reply: @escaping LogCallback<Bool>
  ) {
    let subject = Self.subject(pool)
    let written: LogCallback<UInt64> = { result in
      let conflict = ReplicatedLogError.undecided("the entry \(subject) has just changed")
      reply(result.failure == .sequenceMoved ? .failure(conflict) : result.map { _ in true })
    }
    entry(
      subject,
      reply: onLocalSuccess(else: reply) { (entry: LoggedMessage?) in
        guard let entry, String(buffer: entry.payload) == Self.clean else {
          return reply(.success(false))
        }
        logs.append(
          value.isEmpty ? [] : [ByteBuffer(string: value)], to: subject, of: Self.log,
          if: .lastOfSubject(entry.sequence),
          messageID: "\(subject).\(value).after.\(entry.sequence)",
          isRemoval: false, on: executor, reply: executor.confine(written))
      })
  }

  func remove(_ pool: PoolID, reply: @escaping LogCallback<Void>) {
    logs.purgeAll(Self.log, subject: Self.subject(pool), on: executor, reply: reply)
  }

  func pools(reply: @escaping LogCallback<[PoolID]>) {
    logs.usage(
      of: Self.log, listing: "made.pool.*", on: executor,
      reply: executor.confine { result in
        reply(
          result.failure == .noLog ? .success([]) : result.map { $0.numbers.map { PoolID($0) } })
      })
  }

  // MARK: Entries

  private func entry(_ subject: String, reply: @escaping LogCallback<LoggedMessage?>) {
    logs.last(
      Self.log, subject: subject, on: executor,
      reply: executor.confine {
        reply($0.failure == .noLog ? .success(nil) : $0)
      })
  }

  private func add(
    _ subject: String, _ value: String, run: UInt64, mayCreate: Bool = true,
    reply: @escaping LogCallback<Bool>
  ) {
    logs.append(
      value.isEmpty ? [] : [ByteBuffer(string: value)], to: subject, of: Self.log,
      if: .lastOfSubject(0),
      messageID: "\(subject).\(value).\(String(run, radix: 16))", isRemoval: false, on: executor,
      reply: executor.confine { result in
        guard result.failure == .noLog, mayCreate else {
          return reply(
            result.failure == .sequenceMoved ? .success(false) : result.map { _ in true })
        }
        logs.create(
          Self.log, Self.settings, on: executor,
          reply: executor.confine(else: reply) {
            add(subject, value, run: run, mayCreate: false, reply: reply)
          })
      })
  }
}

extension ReplicatedLogs {
  /// Deletes the messages that `subject` has now. The purge has an exact limit, because a NATS server can repeat it
  /// after a restart, when a migration may have reused the subject.
  func purgeAll(
    _ log: ReplicatedLogName, subject: String, on executor: any Executor,
    reply: @escaping LogCallback<Void>
  ) {
    let finish: LogCallback<Void> = { reply($0.failure == .noLog ? .success(()) : $0) }
    last(
      log, subject: subject, on: executor,
      reply: executor.confine(else: finish) { [self] newest in
        guard let newest else { return finish(.success(())) }
        purge(
          log, subject: subject, below: newest.sequence + 1, on: executor,
          reply: executor.confine(finish))
      })
  }
}
