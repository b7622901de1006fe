// Describes the connector, query or view that a journal belongs to.
import EngineCore

package struct JournalOwner: Sendable {
  typealias Grant =
    @Sendable (any Executor, _ reply: @escaping @Sendable (Engine.RunGrant) -> Void) -> Void

  let journal: Shard
  /// The producer ID in every shard that the owner writes to. Clients cannot use its prefix.
  let producer: String
  /// The streams whose tails must be current when a run has opened.
  let streams: [Stream]
  /// Whether the journal also holds state. It is then long, and is trimmed only as far as `RunJournal.retain` allows.
  let keepsState: Bool
  let grantRun: Grant

  package init(_ connector: Connector, engine: Engine) {
    journal = connector.journal
    producer = "_connector.\(connector.incarnation)"
    streams = connector.spec.streams.compactMap(engine.stream(of:))
    keepsState = false
    grantRun = { engine.grantRun(of: connector, on: $0, reply: $1) }
  }

  package init(_ query: ContinuousQuery, engine: Engine) {
    journal = query.journal
    producer = query.producer
    // The rows of a view stay readable while its inputs are unreachable.
    streams = []
    keepsState = true
    grantRun = { engine.grantRun(of: query, on: $0, reply: $1) }
  }
}
