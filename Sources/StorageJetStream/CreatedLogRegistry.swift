// Records which shard logs were created, so that a lost log is reported instead of being recreated empty.
//
// An entry is written before the log's first record is acknowledged, and removed with the log. IDs are never reused.
import StorageCore
import Wire

package struct CreatedLogRegistry {
  static let log = ReplicatedLogName("made")
  private static let settings = ReplicatedLogSettings(subjects: ["made.>"], keepsLastOnly: true)
  let logs: any ReplicatedLogs
  let executor: any Executor

  package init(logs: any ReplicatedLogs, executor: any Executor) {
    self.logs = logs
    self.executor = executor
  }

  private static func subject(_ shard: ShardID) -> String { "made.\(shard)" }

  func contains(
    _ shard: ShardID, reply: @escaping @Sendable (Result<Bool, ReplicatedLogError>) -> Void
  ) {
    logs.last(Self.log, subject: Self.subject(shard), on: executor) { result in
      switch result {
      case .success(let entry): reply(.success(entry != nil))
      case .failure(.noLog): reply(.success(false))
      case .failure(let error): reply(.failure(error))
      }
    }
  }

  /// Idempotent.
  package func add(
    _ shard: ShardID, reply: @escaping @Sendable (Result<Void, ReplicatedLogError>) -> Void
  ) {
    append(shard) { [self] result in
      guard case .failure(.noLog) = result else { return reply(result) }
      logs.create(Self.log, Self.settings, on: executor) { result in
        guard case .success = result else { return reply(result) }
        append(shard, reply)
      }
    }
  }

  private func append(
    _ shard: ShardID, _ reply: @escaping @Sendable (Result<Void, ReplicatedLogError>) -> Void
  ) {
    // All nodes use the same message ID, so there is only one entry.
    let subject = Self.subject(shard)
    logs.append(
      [], to: subject, of: Self.log, if: .lastOfSubject(0), messageID: subject, isRemoval: false,
      on: executor
    ) { result in
      switch result {
      case .success, .failure(.sequenceMoved): reply(.success(()))
      case .failure(let error): reply(.failure(error))
      }
    }
  }

  /// A failure leaves an unused entry, which is harmless.
  func remove(_ shard: ShardID) {
    logs.purge(Self.log, subject: Self.subject(shard), below: UInt64(Int64.max), on: executor) {
      _ in
    }
  }
}
