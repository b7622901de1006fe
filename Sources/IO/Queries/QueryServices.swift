// The dependencies, sizes and counters that all queries and views of a node share.
import EngineCore
import Synchronization
import Wire

/// Sizes and delays. The simulator makes them small, so that sweeps and partial reads are frequent.
package struct QueryTuning: Sendable {
  /// The approximate size of the input of one step.
  package var stepBytes = 4 << 20
  /// The size of a step's input after a quota has rejected a larger one. Each step that fits doubles it.
  package var smallStepBytes = 16 << 10
  /// A journal below this size is not compacted.
  package var journalBytesMin = 4 << 20
  /// The least that a step of a sweep restates. It is small, because the step's output waits for it.
  package var sweepBytesMin = 128 << 10
  /// How long a position may exist only in memory or in an output frame before it is written to the journal.
  package var journalDelay = Duration.seconds(5)
  package var backoff = Backoff(from: .milliseconds(25), upTo: .seconds(10))
  /// How long a read of rows waits for the view to start or to become fresh.
  package var readWaitMax = Duration.seconds(30)
  /// How long a node keeps the state file of a query that has moved away, in case it returns.
  package var movedStateKept = Duration.seconds(600)
  package init() {}
}

package struct QueryServices: Sendable {
  let engine: Engine
  let runner: any ContinuousRunner
  package let clock: any TimeSource
  package let tuning: QueryTuning
  let totals = QueryTotals()
  let owner = QueriesReference()
  /// Writes a warning to the server's log.
  let warn: @Sendable (String) -> Void
}

/// Lets a query reach the others without keeping them alive.
final class QueriesReference: Sendable {
  private struct Weak { weak var queries: Queries? }
  private let value = Mutex(Weak())

  var queries: Queries? {
    get { value.withLock { $0.queries } }
    set { value.withLock { $0.queries = newValue } }
  }
}

/// Counts the work of all queries and views since the server started.
final class QueryTotals: Sendable {
  struct Values {
    var records = QueryCounts()
    var steps = 0
    var retries = 0
    var rebuilds = 0
    var sweeps = 0
  }
  private let values = Mutex(Values())

  var snapshot: Values { values.withLock { $0 } }

  func count(_ counter: WritableKeyPath<Values, Int> & Sendable) {
    values.withLock { $0[keyPath: counter] += 1 }
  }

  func count(step counts: QueryCounts) {
    values.withLock { values in
      values.steps += 1
      values.records.add(counts)
    }
  }
}
