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
    guard let queries, !views.isEmpty else { return schedulePoll() }
    let all = JoinAll<[String]>(views.count) { [executor] found in
      let warnings = Dictionary(uniqueKeysWithValues: zip(views.map(\.incarnation), found))
      queries.summaries(of: views, on: executor) { watcher.value.report($0, warnings) }
    }
    for (index, view) in views.enumerated() {
      queries.findWarnings(about: view, on: executor) { all.finish(index, $0) }
    }
  }

  private func report(_ summaries: [UInt64: QuerySummary], _ warnings: [UInt64: [String]]) {
    readers.removeAll { $0.rows?.isOpen != true }
    for reader in readers {
      let id = reader.view.incarnation
      if let state = summaries[id]?.state, let warnings = warnings[id] {
        reader.rows?.report(state, warnings: warnings)
      }
      reader.rows?.checkStatement()
    }
    schedulePoll()
  }
}
