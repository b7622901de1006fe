// The rejection histories of a limited number of streams or tokens on this node.
import Synchronization
import Wire

/// Thread-safe. Invariant: there are at most `namesMax` histories, each with at most `groupsMax` groups.
package final class RejectionLog: Sendable {
  private static let groupsMax = 10
  private static let lifetime = Duration.seconds(86_400)

  private let namesMax: Int
  private let histories = Mutex<[String: RejectionHistory]>([:])

  init(namesMax: Int) { self.namesMax = namesMax }

  func add(_ request: RejectedRequest, _ cause: RejectionHistory.Cause, to name: String) {
    histories.withLock { histories in
      var history =
        histories.removeValue(forKey: name)
        ?? RejectionHistory(groupsMax: Self.groupsMax, requestsMax: 1)
      if histories.count >= namesMax { Self.evict(from: &histories, now: request.time) }
      if let generation = cause.generation {
        history.removeGroups { $0.cause.generation ?? generation != generation }
      }
      history.add(request, cause)
      histories[name] = history
    }
  }

  /// Removes a quarter of the histories, so that sorting is rare. Current problems are removed last, and otherwise the
  /// oldest go first.
  private static func evict(from histories: inout [String: RejectionHistory], now: Timestamp) {
    var ranked: [(name: String, rank: Int, last: Timestamp)] = []
    for (name, history) in histories {
      var times: [Timestamp] = []
      for group in history.groups where group.cause.raisesProblem { times += group.times }
      let rank = RejectionRule.isProblem(times, now: now) ? 1 : 0
      ranked.append((name, rank, history.groups.last?.latest.time ?? now))
    }
    ranked = ranked.ordered { ($0.rank, $0.last) < ($1.rank, $1.last) }
    for entry in ranked.prefix(ranked.count / 4) { histories[entry.name] = nil }
  }

  /// Removes the groups whose last rejection is a day old.
  package func expire(at now: Timestamp) {
    histories.withLock { histories in
      for name in Array(histories.keys) {
        histories[name]?.removeGroups { !$0.latest.time.isWithin(Self.lifetime, of: now) }
        if histories[name]?.groups.isEmpty == true { histories[name] = nil }
      }
    }
  }

  package func forgetDetails(of name: String, where canQuote: (RejectedRequest) -> Bool) {
    histories.withLock { $0[name]?.forgetDetails(where: canQuote) }
  }

  package var all: [String: RejectionHistory] { histories.withLock { $0 } }

  package func groups(of name: String) -> [RejectionHistory.Group] {
    histories.withLock { $0[name]?.groups ?? [] }
  }
}
