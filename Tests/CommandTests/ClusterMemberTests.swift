// Tests views, addresses, draining, names and keys with three nodes on loopback.
import Engine
import Gateway
import Glibc
import Logging
import Membership
import Samples
import Synchronization
import Testing
import Wire

@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import millrace

/// Records what one node publishes through its hooks.
private final class Observed: Sendable {
  struct State {
    var view: ClusterView?
    var addresses: [NodeID: PeerAddress] = [:]
    var keys: [[UInt8]] = []
    var isSuperseded = false
  }
  let state = Mutex(State())

  func hooks(_ setDraining: @escaping @Sendable (NodeID, Bool) -> Void = { _, _ in })
    -> ClusterHooks
  {
    ClusterHooks(
      update: { [self] view in state.withLock { $0.view = view } },
      addresses: { [self] addresses in state.withLock { $0.addresses = addresses } },
      keys: { [self] keys in state.withLock { $0.keys = keys } },
      superseded: { [self] in state.withLock { $0.isSuperseded = true } },
      homes: { ShardOwnership() }, hasQueries: { false },
      prepareMove: { _, executor, reply in executor.execute { reply(0, false) } },
      setDraining: { node, isDraining, executor, reply in
        setDraining(node, isDraining)
        executor.execute { reply(.success(())) }
      })
  }

  /// The nodes of the view, with draining nodes in brackets.
  var nodes: String {
    state.withLock {
      ($0.view?.nodes ?? []).map { $0.isDraining ? "(\($0.id))" : "\($0.id)" }
        .joined(separator: " ")
    }
  }
}

private final class Node {
  let member: ClusterMember
  let observed = Observed()
  let configuration: Configuration

  init(
    _ name: String, in folder: String, directory: String? = nil, join: [Int] = [], port: Int,
    key: String? = nil
  ) throws {
    var configuration = Configuration()
    configuration.data = "\(folder)/\(directory ?? name)"
    let place = try StoreLocation.read("nats://127.0.0.1/demo")
    configuration.storeLocation = place
    configuration.cluster.node = name
    configuration.cluster.gossip = ListenAddress(host: "127.0.0.1", port: port)
    configuration.cluster.join = join.map { "127.0.0.1:\($0)" }
    configuration.cluster.clusterKey = key
    self.configuration = configuration
    guard case .nats(let nats) = place else { preconditionFailure("it is a URL of NATS") }
    member = try ClusterMember(
      configuration, nats, clock: SystemTime(), logger: Logger(label: "test"))
  }

  func join(_ setDraining: @escaping @Sendable (NodeID, Bool) -> Void = { _, _ in }) async throws {
    try await member.join(configuration, port: 8000, hooks: observed.hooks(setDraining))
  }

  /// Returns the error, or nil on success.
  func setDraining(_ isDraining: Bool, of node: String) async -> DrainError? {
    let executor = ThreadExecutor(name: "test")
    defer { executor.stop() }
    return await withCheckedContinuation { continuation in
      member.setDraining(isDraining, of: NodeID(node), on: executor) { result in
        switch result {
        case .success: continuation.resume(returning: nil)
        case .failure(let error): continuation.resume(returning: error)
        }
      }
    }
  }
}

/// Waits up to ten seconds for the condition.
private func soon(_ what: String, _ condition: () -> Bool) async {
  let thread = ThreadExecutor(name: "wait")
  defer { thread.stop() }
  for _ in 0..<500 {
    if condition() { return }
    await withCheckedContinuation { continuation in
      _ = thread.schedule(after: .milliseconds(20)) { continuation.resume() }
    }
  }
  Issue.record("it never came to this: \(what)")
}

private func withFolder(_ body: (String) async throws -> Void) async throws {
  var template = Array("/tmp/millrace-nodes-XXXXXX".utf8CString)
  precondition(mkdtemp(&template) != nil, "no temporary directory")
  let folder = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
  try await body(folder)
}

@Suite struct `Stop requests` {
  @Test func `an internal stop request does not count as a second signal`() {
    var counter = Signals.Counter()
    #expect(counter.request(UInt8(SIGTERM)) == .stop)
    #expect(counter.request(Signals.internalStop) == .stop)
  }
}

@Suite(.serialized) struct `Nodes of a cluster` {
  @Test func `nodes discover each other, drain and leave`() async throws {
    try await withFolder { folder in
      let ports = (0..<3).map { _ in Int(heldPort()) }
      let nodes = try (0..<3).map {
        try Node("n\($0 + 1)", in: folder, join: [ports[0]], port: ports[$0])
      }
      let asked = Mutex<[String]>([])
      for node in nodes {
        try await node.join { node, isDraining in
          asked.withLock { $0.append("\(node) \(isDraining)") }
        }
      }
      await soon("all see all") { nodes.allSatisfy { $0.observed.nodes == "n1 n2 n3" } }
      #expect(
        nodes[0].observed.state.withLock { $0.addresses.mapValues(\.description) }
          == [NodeID("n2"): "http://127.0.0.1:8000", NodeID("n3"): "http://127.0.0.1:8000"])
      await soon("all show one view") {
        Set(nodes.map { $0.member.report.view?.id }).count == 1
      }

      #expect(await nodes[1].setDraining(true, of: "n2") == nil)
      await soon("all know that n2 drains") {
        nodes.allSatisfy { $0.observed.nodes == "n1 (n2) n3" }
      }
      // A node publishes its report after it has passed the view to its hooks.
      await soon("n2 is leaving") { nodes[2].member.report[NodeID("n2")]?.status == .leaving }
      #expect(await nodes[1].setDraining(false, of: "n2") == nil)
      await soon("n2 is back") { nodes.allSatisfy { $0.observed.nodes == "n1 n2 n3" } }

      // A request to drain another node is forwarded to that node.
      #expect(await nodes[0].setDraining(true, of: "n3") == nil)
      #expect(asked.withLock { $0 } == ["n3 true"])
      #expect(await nodes[0].setDraining(true, of: "n9") == .unknown)

      #expect(await nodes[2].member.handOver(within: .seconds(60)) { $0.execute($1) })
      await nodes[2].member.leave()
      await soon("two are left") { nodes[..<2].allSatisfy { $0.observed.nodes == "n1 n2" } }
      await soon("n3 has left") { nodes[0].member.report[NodeID("n3")]?.status == .left }
      #expect(await nodes[0].setDraining(true, of: "n3") == .notThere)
      let names = nodes[0].member.events!.all.map(\.name)
      #expect(names.contains("joined") && names.contains("draining") && names.contains("left"))

      await nodes[1].member.leave()
      await soon("one is left") { nodes[0].observed.nodes == "n1" }
      #expect(await nodes[0].setDraining(true, of: "n1") == .noHeir)
      await nodes[0].member.leave()
    }
  }

  @Test func `the older of two processes with the same name stops`() async throws {
    try await withFolder { folder in
      let ports = (0..<3).map { _ in Int(heldPort()) }
      let first = try Node("n1", in: folder, port: ports[0])
      try await first.join()
      let other = try Node("n2", in: folder, join: [ports[0]], port: ports[1])
      try await other.join()
      await soon("they see each other") { first.observed.nodes == "n1 n2" }
      let second = try Node("n1", in: folder, directory: "again", join: [ports[1]], port: ports[2])
      try await second.join()
      await soon("the older process is superseded") {
        first.observed.state.withLock { $0.isSuperseded }
      }
      #expect(!second.observed.state.withLock { $0.isSuperseded })
      await first.member.leave()
      await second.member.leave()
      await other.member.leave()
    }
  }

  @Test func `keys are reloaded when their file changes`() async throws {
    try await withFolder { folder in
      let old = MemberKey.generate()
      let new = MemberKey.generate()
      let file = KeyFile("\(folder)/key")
      try file.create(Keyring([old])!)
      let node = try Node("n1", in: folder, port: Int(heldPort()), key: file.path)
      #expect(node.member.keys == Keyring([old])!.secrets)
      try await node.join()
      try file.write(Keyring([new, old])!)
      await soon("the new key is known") {
        node.observed.state.withLock { $0.keys } == Keyring([new, old])!.secrets
      }
      await node.member.leave()
    }
  }

  @Test func `two processes cannot share a data directory`() throws {
    var template = Array("/tmp/millrace-nodes-XXXXXX".utf8CString)
    precondition(mkdtemp(&template) != nil, "no temporary directory")
    let folder = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    let node = try Node("n1", in: folder, port: 0)
    #expect(throws: StartFailure.self) { try Node("n2", in: folder, directory: "n1", port: 0) }
    withExtendedLifetime(node) {}
  }
}
