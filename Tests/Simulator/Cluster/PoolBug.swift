// Bugs that each break one fencing rule of pools (docs/design/cluster.md#pools), planted in the simulated servers.
import Engine

package enum PoolBug: String, CaseIterable, Codable, Sendable {
  /// The condition misses a message that is still being replicated, as NATS does for a wildcard subject.
  case wildcardFence
  /// A purge also removes the newest message of its subject.
  case newestPurged
  /// A new leader checks conditions before it has applied the last messages of the pool.
  case leaderServesEarly
  /// A message whose outcome is unknown is reported as rejected.
  case conflictIsFinal
  /// The marker of a move is appended without its condition.
  case unfencedMove
  /// A shard's entry in the registry is overwritten.
  case placedTwice
}

extension SimLogServers {
  /// Whether the planted bug accepts `message` although the last message of its subject is not `expected`.
  func wronglyAccepts(_ message: LoggedMessage, after expected: UInt64, in log: Log) -> Bool {
    guard let poolBug else { return false }
    guard let pooled = PooledMessage(message) else { return poolBug == .placedTwice }
    func holds(ignoringLast count: UInt64) -> Bool {
      log.last(of: message.subject, upTo: log.last - min(log.last, count))?.sequence ?? 0
        == expected
    }
    switch poolBug {
    case .wildcardFence: return holds(ignoringLast: 1)
    case .leaderServesEarly: return random.oneIn(4) && holds(ignoringLast: UInt64(random.below(8)))
    case .unfencedMove: return pooled.kind == .moved
    case .newestPurged, .conflictIsFinal, .placedTwice: return false
    }
  }
}
