// Tracks the SQL filters of live readers, and limits the number of distinct ones on a node.
import GatewayCore
import Synchronization
import Wire

/// Counts the live readers of each distinct filter, across all event loops.
final class LiveFilterRegistry: Sendable {
  private let filtersMax: Int
  private let readers = Mutex<[FilterSpec: Int]>([:])

  init(filtersMax: Int = 4096) { self.filtersMax = filtersMax }

  /// Whether a live reader uses `filter`, which is therefore known to be valid.
  func contains(_ filter: FilterSpec) -> Bool { readers.withLock { $0[filter] != nil } }

  fileprivate func add(_ filter: FilterSpec) throws(Problem) {
    let isAdded = readers.withLock { readers in
      guard readers.count < filtersMax || readers[filter] != nil else { return false }
      readers[filter, default: 0] += 1
      return true
    }
    guard !isAdded else { return }
    throw Problem(
      .sqlBusy,
      "This node has reached its limit of \(filtersMax) distinct filters on live reads. Readers "
        + "with identical `where` and `select` count once. Retry later, or use long polling.",
      facts: Problem.limit("live_filters_max", filtersMax))
  }

  fileprivate func remove(_ filter: FilterSpec) {
    readers.withLock { readers in
      let count = readers[filter, default: 0] - 1
      precondition(count >= 0, "a live filter was released twice")
      readers[filter] = count == 0 ? nil : count
    }
  }
}

/// One live reader's use of a SQL filter. It counts against the node's limit until it is deallocated.
final class LiveFilter {
  let sql: SQLFilter
  /// Is charged for the scanned bytes, if the reader's token has limits.
  let meter: MeteredExchange?
  private let registry: LiveFilterRegistry
  private var sentWarnings: Set<String> = []

  /// - Throws: `sql_busy` if the node has too many distinct filters.
  init(_ sql: SQLFilter, meter: MeteredExchange?, in registry: LiveFilterRegistry) throws(Problem) {
    try registry.add(sql.spec)
    self.sql = sql
    self.meter = meter
    self.registry = registry
  }

  deinit { registry.remove(sql.spec) }

  /// Returns the warnings that the reader has not received yet, and marks them as sent.
  func takeUnsent(_ warnings: [String]) -> [String] {
    warnings.filter { sentWarnings.insert($0).inserted }
  }
}
