// Tests the cluster routes on a single server and on a simulated cluster of three nodes.
import Engine
import NIOCore
import Synchronization
import Testing
import Wire

@testable import Gateway
@testable import GatewayCore

/// A scripted cluster of three nodes.
private final class TestCluster: ClusterSource {
  let report: ClusterReport
  let events: ClusterEvents?
  let requests = Mutex<[String]>([])
  let result: Result<Void, DrainError>

  init(_ result: Result<Void, DrainError> = .success(())) {
    self.result = result
    events = ClusterEvents(startedAt: Timestamp(milliseconds: 1000))
    report = ClusterReport(
      name: "demo", store: .nats, node: NodeID("local"),
      view: .init(id: "0123456789abcdef", nodes: [NodeID("local"), NodeID("n2")]), viewChanges: 4,
      nodes: [("n3", .dead), ("local", .alive), ("n2", .suspect)].map { id, status in
        NodeReport(
          id: NodeID(id), status: status, generation: 7, incarnation: 1,
          address: "http://10.0.0.1:8420", zone: "a", version: "1",
          since: Timestamp(milliseconds: 0))
      })
  }

  func setDraining(
    _ isDraining: Bool, of node: NodeID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, DrainError>) -> Void
  ) {
    requests.withLock { $0.append("\(node) \(isDraining)") }
    let result = result
    executor.execute { reply(result) }
  }
}

@Suite struct `The cluster's routes` {
  @Test func `a single server reports one node that owns everything`() async throws {
    try await TestGateway.with { gateway in
      try await gateway.makeStream("orders", shards: 3)
      let cluster = try await gateway.send("GET", "/v1/cluster").json
      #expect(cluster["id"] == .null)
      #expect(cluster["store"] == "file")
      #expect(cluster["node"] == "local")
      #expect(cluster["view"]?["nodes"] == ["local"])
      #expect(cluster["shards"] == 3)
      #expect(cluster["without_owner"]?["shards"] == 0)
      #expect(cluster["unready"] == .null)

      let nodes = try await gateway.send("GET", "/v1/cluster/nodes").json["items"]?.asArray ?? []
      #expect(nodes.count == 1)
      #expect(nodes.first?["status"] == "alive")
      #expect(nodes.first?["shards"] == 3)

      let drained = try await gateway.send("POST", "/v1/cluster/nodes/local:drain")
      #expect(drained.status == 409)
      #expect(drained.code == "last_node")
      #expect(try await gateway.send("POST", "/v1/cluster/nodes/local:resume").status == 200)
      #expect(try await gateway.send("POST", "/v1/cluster/nodes/n2:drain").code == "node_not_found")
      #expect(try await gateway.send("GET", "/v1/cluster/events").status == 204)
    }
  }

  @Test func `nodes are listed by name, page by page`() async throws {
    try await TestGateway.with { gateway in
      gateway.gateway.attach(TestCluster())
      var names: [String] = []
      var path = "/v1/cluster/nodes?page_size=2"
      while true {
        let page = try await gateway.send("GET", path).json
        names += (page["items"]?.asArray ?? []).compactMap { $0["id"]?.asString }
        guard let token = page["next_page_token"]?.asString, !token.isEmpty else { break }
        path = "/v1/cluster/nodes?page_size=2&page_token=\(token)"
      }
      #expect(names == ["local", "n2", "n3"])
    }
  }

  @Test func `any node can be drained, and the response shows the new state`() async throws {
    try await TestGateway.with { gateway in
      let cluster = TestCluster()
      gateway.gateway.attach(cluster)
      let response = try await gateway.send("POST", "/v1/cluster/nodes/local:drain").json
      #expect(response["draining"] == true)
      #expect(response["status"] == "leaving")
      let other = try await gateway.send("POST", "/v1/cluster/nodes/n2:resume").json
      #expect(other["draining"] == false)
      #expect(other["status"] == "suspect")
      #expect(cluster.requests.withLock { $0 } == ["local true", "n2 false"])
    }
  }

  @Test func `draining an unresponsive node has an unknown outcome`() async throws {
    try await TestGateway.with { gateway in
      gateway.gateway.attach(TestCluster(.failure(.unreachable("no route"))))
      let response = try await gateway.send("POST", "/v1/cluster/nodes/n2:drain")
      #expect(response.status == 503)
      #expect(response.code == "node_unreachable")
      #expect(response.json["applied"] == "maybe")
    }
  }

  @Test func `metrics include every cluster series that alerts use`() async throws {
    try await TestGateway.with { gateway in
      gateway.gateway.attach(TestCluster())
      let text = try await gateway.send("GET", "/metrics").text
      for line in [
        "millrace_cluster_nodes{status=\"dead\"} 1", "millrace_cluster_nodes{status=\"left\"} 0",
        "millrace_cluster_view_nodes 2", "millrace_cluster_view_changes_total 4",
        "millrace_cluster_without_owner{kind=\"shard\"} 0",
        "millrace_cluster_owned{kind=\"shard\"} 0",
      ] {
        #expect(text.contains(line + "\n"), "\(line)")
      }
    }
  }
}

@Suite struct `What happened in a cluster` {
  private func events(_ count: Int) -> ClusterEvents {
    let events = ClusterEvents(startedAt: Timestamp(milliseconds: 5))
    for number in 0..<count {
      events.add("joined", NodeID("n\(number)"), at: Timestamp(milliseconds: 0))
    }
    return events
  }

  @Test func `a reader gets the events after its last one`() {
    let events = events(5)
    #expect(events.after(3, countMax: 10).map(\.number) == [4, 5])
    #expect(events.after(0, countMax: 2).map(\.number) == [1, 2])
    #expect(events.after(5, countMax: 10).isEmpty)
    #expect(
      events.all[0].data == #"{"at":"1970-01-01T00:00:00.000Z","node":"n0"}"#)
  }

  @Test func `old events are dropped, and the numbering reveals the gap`() {
    let events = events(3 * ClusterEvents.countMax)
    #expect(events.all.count <= ClusterEvents.countMax)
    let first = events.after(1, countMax: 1)[0].number
    #expect(first > 2 * UInt64(ClusterEvents.countMax) - 1)
    #expect(events.last == UInt64(3 * ClusterEvents.countMax))
    #expect(events.after(events.last - 1, countMax: 10).map(\.number) == [events.last])
  }

  @Test func `followers are notified until they unfollow`() {
    let events = events(0)
    let count = Mutex(0)
    let id = events.follow { count.withLock { $0 += 1 } }
    events.add("left", nil, at: Timestamp(milliseconds: 0))
    events.unfollow(id)
    events.add("left", nil, at: Timestamp(milliseconds: 0))
    #expect(count.withLock { $0 } == 1)
  }

  @Test func `cluster events are streamed, missed ones first, until shutdown`()
    async throws
  {
    try await TestGateway.with { gateway in
      let cluster = TestCluster()
      gateway.gateway.attach(cluster)
      for name in ["joined", "died"] {
        cluster.events?.add(name, NodeID("n2"), at: Timestamp(milliseconds: 0))
      }
      async let response = gateway.send("GET", "/v1/cluster/events", [("last-event-id", "1000-1")])
      async let all = gateway.send("GET", "/v1/cluster/events", [("last-event-id", "999-1")])
      async let new = gateway.send("GET", "/v1/cluster/events")
      // All three readers are connected once each has received another event.
      while cluster.events?.followerCount != 3 { await Task.yield() }
      cluster.events?.add("left", NodeID("n2"), at: Timestamp(milliseconds: 0))
      await gateway.gateway.drain()
      func names(_ response: TestResponse) -> [String] {
        response.text.split(separator: "\n").filter { $0.hasPrefix("event: ") }
          .map { String($0.dropFirst(7)) }
      }
      let (since, kept, coming) = try await (response, all, new)
      #expect(names(since) == ["open", "died", "left", "problem"])
      #expect(names(kept) == ["open", "joined", "died", "left", "problem"])
      #expect(names(coming) == ["open", "left", "problem"])
      #expect(since.text.contains("\nid: 1000-3\n"))
    }
  }
}
