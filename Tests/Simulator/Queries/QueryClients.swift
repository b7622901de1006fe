// Runs the query workload against a single server, and through the nodes of a cluster.
import Engine
import Wire

final class QueryClient: Client {
  private let workload: QueryWorkload
  private var host: QueryHost?

  override init(_ name: String, _ simulation: Simulation, seed: UInt64) {
    workload = QueryWorkload(
      simulation.world, seed: seed, commitsEarly: simulation.settings.bug == .stepCommittedEarly)
    super.init(name, simulation, seed: seed)
  }

  override func start() {
    guard let engine = process?.engine else { return }
    host = QueryHost(engine, workload, machine: "server", time: simulation.time, on: executor)
    act()
  }

  override func dropped() { host = nil }
  override var isSettled: Bool { workload.isSettled }
  override var waitsFor: String { workload.waitsFor }

  private func act() {
    guard let host else { return }
    workload.isWindingDown = isWindingDown
    workload.act(on: host, executor)
    model.counts.queried = workload.checkedRecords
    later(pause()) { self.act() }
  }
}

final class ClusterQueryClient: ClusterClient {
  override var isSettled: Bool { cluster.queryWorkload?.isSettled ?? true }
  override var waitsFor: String { cluster.queryWorkload?.waitsFor ?? "" }

  override func act() {
    guard let workload = cluster.queryWorkload, let process = pickNode().process, process.isServing,
      !process.isPaused, let host = process.queryHost
    else { return }
    workload.isWindingDown = isWindingDown
    model.counts.queried = workload.checkedRecords
    let loop = process.pickLoop(&random)
    let job = Held { workload.act(on: host, loop) }
    loop.execute { job.value() }
  }
}
