// Tells the live readers of views when a view stops or resumes following its input.
import GatewayCore
import QueryRuntime
import Wire

/// Asks each node about its views once a second, however many readers an event loop has.
final class ViewStateWatcher: LoopService {
  private struct Reader {
    weak var rows: LiveRows?
    let view: ContinuousQuery
  }

  private static let interval = Duration.seconds(1)

  private let queries: Queries?
  private let executor: any Executor
  private var readers: [Reader] = []
  private var isPolling = false

  init(on loop: GatewayLoop) {
    queries = loop.gateway.attachedQueries
    executor = loop.executor
  }

  /// The reader is removed when its response ends.
  func add(_ rows: LiveRows, of view: ContinuousQuery) {
    readers.append(Reader(rows: rows, view: view))
    if !isPolling { schedulePoll() }
  }

  func drain() { readers = [] }

  private func schedulePoll() {
    isPolling = !readers.isEmpty
    guard isPolling else { return }
    let watcher = Confined(self, to: executor)
    executor.schedule(after: Self.interval) { watcher.value.poll() }
  }

  private func poll() {
    var seen: Set<UInt64> = []
    let views = readers.map(\.view).filter { seen.insert($0.incarnation).inserted }
    let watcher = Confined(self, to: executor)
    queries?.summaries(of: views, on: executor) { watcher.value.report($0) }
  }

  private func report(_ summaries: [UInt64: QuerySummary]) {
    readers.removeAll { $0.rows?.isOpen != true }
    for reader in readers {
      if let state = summaries[reader.view.incarnation]?.state { reader.rows?.report(state) }
      reader.rows?.checkStatement()
    }
    schedulePoll()
  }
}
