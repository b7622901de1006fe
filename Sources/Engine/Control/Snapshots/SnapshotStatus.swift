// Publishes the outcome of this node's catalog snapshots for problems and metrics.
import Synchronization
import Wire

/// Thread-safe. Both values are nil on a node that does not write the snapshots.
package final class SnapshotStatus: Sendable {
  private struct State {
    var lastSuccess: Timestamp?
    var failure: (reason: String, since: Timestamp)?
  }
  private let state = Mutex(State())

  package var lastSuccess: Timestamp? { state.withLock { $0.lastSuccess } }
  package var failure: (reason: String, since: Timestamp)? { state.withLock { $0.failure } }

  package func reset(lastSuccess: Timestamp?) {
    state.withLock { $0 = State(lastSuccess: lastSuccess) }
  }

  package func fail(_ reason: String, at now: Timestamp) {
    state.withLock { $0.failure = (reason, $0.failure?.since ?? now) }
  }
}

extension Engine {
  package var snapshotStatus: SnapshotStatus { attachments.value { SnapshotStatus() } }
}
