// The state that the handlers of records keep for each event loop and for the whole server.

import GatewayCore
import QueryRuntime
import Synchronization

private final class LoopRecordState: LoopService {
  let tails: TailHub
  let messages: MessageHub
  let multiReaders: MultiReaders
  let uploads = UploadRegistry()

  init(on loop: GatewayLoop) {
    let (executor, metrics, settings) = (loop.executor, loop.metrics, loop.tailSettings)
    tails = TailHub(
      source: loop.engine, executor: executor, clock: loop.gateway.clock, metrics: metrics,
      settings: settings, liveFilters: loop.gateway.attachments.value { LiveFilterRegistry() })
    messages = MessageHub(on: executor, metrics: metrics, settings: settings)
    multiReaders = MultiReaders(on: executor, metrics: metrics, settings: settings)
  }

  func drain() {
    tails.drain()
    messages.drain()
    multiReaders.drain()
    uploads.drain()
  }
}

extension GatewayLoop {
  /// Serves live reads and long polls.
  package var tails: TailHub { service(LoopRecordState.self).tails }
  /// Serves the consumers of subscriptions.
  var messages: MessageHub { service(LoopRecordState.self).messages }
  var multiReaders: MultiReaders { service(LoopRecordState.self).multiReaders }
  var uploads: UploadRegistry { service(LoopRecordState.self).uploads }
}

package final class RecordState: Sendable {
  package let inboxCounts = Mutex(InboxCounts())
  let queries = Mutex<Queries?>(nil)
}

extension Gateway {
  package var records: RecordState { attachments.value(RecordState.init) }

  /// Attaches the runtime of continuous queries and views.
  package func attach(_ queries: Queries) { records.queries.withLock { $0 = queries } }
  package var attachedQueries: Queries? { records.queries.withLock { $0 } }
}

extension Request {
  /// - Throws: `sql_unavailable` if the server has no SQL workers.
  package func queries() throws(Problem) -> Queries {
    guard let queries = loop.gateway.attachedQueries else { throw .sqlDisabled }
    return queries
  }
}
