// The measurement of a log's size and subjects, for pools and backups.
import StorageCore
import Wire

package struct LogUsage: Sendable {
  var bytes: Int
  var subjectCount: Int
  /// The numbers with which the last tokens of the requested subjects begin. Sorted.
  package var numbers: [UInt64]
  /// The same tokens, if the log is a pool.
  var logs: [ShardLogID]
  /// Whether the requested subjects show that the log is a retired pool.
  var isRetired: Bool
  /// The servers whose replicas are unreachable or behind.
  package var outdatedReplicas: [String] = []
  package var lastSequence: UInt64

  package init(bytes: Int, subjectCount: Int, subjects: [String], lastSequence: UInt64 = 0) {
    self.lastSequence = lastSequence
    self.bytes = bytes
    self.subjectCount = subjectCount
    let tokens = subjects.sorted().compactMap { $0.split(separator: ".").last }
    logs = tokens.compactMap { ShardLogID(token: $0) }
    numbers = logs.map(\.shard.rawValue).sorted()
    isRetired = tokens.contains { $0 == PoolID.retiredToken }
  }
}

package protocol MeasurableLogs: ReplicatedLogs {
  /// - Parameter pattern: selects the subjects to list, and ends with `*`.
  func measure(
    _ log: ReplicatedLogName, listing pattern: String?, on executor: any Executor,
    reply: @escaping Reply<LogUsage>)
}

extension ReplicatedLogs {
  func usage(
    of log: ReplicatedLogName, listing pattern: String? = nil, on executor: any Executor,
    reply: @escaping Reply<LogUsage>
  ) {
    guard let logs = self as? any MeasurableLogs else {
      return executor.execute { reply(.failure(.refused("these logs do not support pools"))) }
    }
    logs.measure(log, listing: pattern, on: executor, reply: reply)
  }

  /// Replies with the highest shard ID in the pools among `logs`, or with nil if they are empty. A pool that does not
  /// respond causes a failure only if no other pool has a shard.
  package func highestPooledShard(
    among logs: [ReplicatedLogName], on executor: any Executor, reply: @escaping Reply<ShardID?>
  ) {
    let pools = logs.compactMap { PoolID($0) }
    guard !pools.isEmpty else { return executor.execute { reply(.success(nil)) } }
    let all = JoinAll<Result<LogUsage, ReplicatedLogError>>(pools.count) { results in
      let highest = results.compactMap { try? $0.get().numbers.last }.max()
      if highest == nil, let error = results.compactMap(\.failure).first {
        return reply(.failure(error))
      }
      reply(.success(highest.map { ShardID($0) }))
    }
    for (index, pool) in pools.enumerated() {
      usage(of: pool.log, listing: pool.allSubjects, on: executor) { all.finish(index, $0) }
    }
  }
}
