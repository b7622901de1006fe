// Keeps the state file of a query close to its journal, on a node that is about to take the query over.
import EngineCore
import Wire

/// Loads in rounds, each of which replays what the owner has committed during the previous one. A round starts only
/// when the preloader is polled, so an abandoned move stops by itself. Confined to the journal's executor.
final class StatePreloader {
  /// After a round this short, the rest can be replayed during the move.
  private static let shortRound = Duration.milliseconds(300)
  /// A move also goes ahead after this many rounds, because the owner outruns them or they fail.
  private static let roundsMax = 5
  /// How often a file that is ready is updated while the move waits for other queries.
  private static let refreshInterval = Duration.seconds(1)

  private let services: QueryServices
  private var round: ReadOnlyState?
  private var rounds = 0
  private var readyAt: Duration?
  /// When a round last failed for lack of disk space. The move waits then, because the view would be unreadable here.
  private var fullAt: Duration?
  private var polledAt = Duration.zero

  init(_ services: QueryServices) { self.services = services }

  /// Returns whether the file is recent enough for the move, and starts a round if one is due.
  func poll(_ query: ContinuousQuery) -> Bool {
    let now = services.clock.monotonic
    // The result of an earlier move says nothing about this one.
    if now - polledAt > Self.refreshInterval * 3 { (rounds, readyAt) = (0, nil) }
    polledAt = now
    if round == nil, (fullAt ?? readyAt).map({ now - $0 > Self.refreshInterval }) ?? true {
      round = ReadOnlyState(query, services: services) { [weak self] in
        self?.finishRound(of: query, since: now)
      }
      round?.load()
    }
    return readyAt != nil
  }

  var lacksSpace: Bool { fullAt != nil }

  func close() { round.take()?.close() }

  private func finishRound(of query: ContinuousQuery, since start: Duration) {
    let now = services.clock.monotonic
    defer { close() }
    if round?.failure?.remedy == .freeSpace {
      if fullAt == nil {
        services.warn(
          "the \(query.kind.rawValue) \(query.name) cannot move here until the disk has space"
        )
      }
      (fullAt, readyAt) = (now, nil)
      return
    }
    fullAt = nil
    rounds += 1
    if rounds >= Self.roundsMax || round?.failure == nil && now - start < Self.shortRound {
      readyAt = now
    }
  }
}
