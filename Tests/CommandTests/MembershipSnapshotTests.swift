// Tests the views that are derived from gossip, and the diagnosis of a cluster's status.
import Engine
import Gateway
import Membership
import Testing
import Wire

@testable import EngineCore
@testable import Gateway
@testable import GatewayCore
@testable import millrace

private func node(
  _ id: String, _ status: Status = .alive, zone: String? = nil, isDraining: Bool = false
) -> Member {
  let attributes = NodeAttributes(
    address: PeerAddress(ListenAddress(host: "10.0.0.1", port: 8420), isTLS: true), zone: zone,
    isDraining: isDraining, version: "1")
  return member(id, status, attributes.metadata)
}

private func member(_ id: String, _ status: Status, _ metadata: Metadata) -> Member {
  Member(
    id: MemberID(id)!, claim: Claim(generation: 7, incarnation: 2, status: status),
    profile: Profile(endpoint: Endpoint("10.0.0.1:8421")!, metadata: metadata),
    since: Instant(nanoseconds: 0))
}

private func snapshot(_ members: [Member], view: [String]?) -> MembershipSnapshot {
  MembershipSnapshot(
    own: MemberID("n1")!, members: members,
    view: view.map { ids in View(members: ids.map { (id: MemberID($0)!, generation: 7) }) })
}

@Suite struct `Membership snapshots` {
  @Test func `node attributes round-trip through metadata`() {
    let attributes = NodeAttributes(
      address: PeerAddress(ListenAddress(host: "::1", port: 1), isTLS: false), zone: "b",
      isDraining: true, version: "0.1.0")
    #expect(attributes.metadata["http"] == "http://[::1]:1")
    #expect(NodeAttributes(attributes.metadata) == attributes)
    #expect(NodeAttributes(Metadata()) == nil)
    var withoutBucket = attributes
    withoutBucket.hasBucket = false
    #expect(NodeAttributes(withoutBucket.metadata) == withoutBucket)
  }

  @Test(arguments: [
    ("0.4.0", "tiering", 1, true), ("0.4.1", "pools", 1, false), ("0.3.0", "tiering", 0, true),
  ])
  func `a node that announces no format is described by its version and features`(
    version: String, features: String, format: Int, hasBucket: Bool
  ) throws {
    let pairs = [("http", "http://[::1]:1"), ("version", version), ("features", features)]
    let attributes = try #require(
      NodeAttributes(try Metadata(pairs: pairs.map { (name: $0.0, value: $0.1) })))
    #expect(attributes.format == format && attributes.hasBucket == hasBucket)
  }

  @Test
  func
    `shards are shared out among the nodes of the view, and members that serve nothing are none`()
  {
    let members = [
      node("n1"), node("n2", isDraining: true), node("n3"), member("watcher", .alive, Metadata()),
    ]
    let found = snapshot(members, view: ["n1", "n2", "watcher"])
    #expect(
      found.settled
        == ClusterView(nodes: [
          ClusterNode(id: NodeID("n1")),
          ClusterNode(id: NodeID("n2"), isDraining: true),
        ]))
    #expect(snapshot(members, view: nil).settled == nil)
  }

  @Test func `addresses include the other nodes that are alive or suspected`() {
    let members = [node("n1"), node("n2", .suspect), node("n3", .dead), node("n4", .left)]
    #expect(snapshot(members, view: nil).addresses.keys.map(\.text) == ["n2"])
  }

  @Test func `the report lists every node with its status and since when it has had it`() {
    let members = [
      node("n2", isDraining: true), node("n1", zone: "a"), node("n3", .dead, isDraining: true),
    ]
    let report = snapshot(members, view: ["n1"]).report(
      cluster: "demo", viewChanges: 3,
      now: (Instant(nanoseconds: 2_000_000_000), Timestamp(milliseconds: 10_000)))
    #expect(report.nodes.map(\.id.text) == ["n1", "n2", "n3"])
    #expect(report.nodes.map(\.status) == [.alive, .leaving, .dead])
    #expect(report.nodes.map(\.isDraining) == [false, true, false])
    #expect(report.nodes[0].since == Timestamp(milliseconds: 8000))
    #expect(report.view?.nodes == [NodeID("n1")])
    #expect(!report.hasHeir(of: NodeID("n1")))
    #expect(report.hasHeir(of: NodeID("n2")))
  }
}

@Suite struct `Cluster diagnosis` {
  private func diagnosis(
    _ changes: JSONObject = [:], _ nodes: [JSONValue] = []
  ) -> ClusterDiagnosis {
    var cluster: JSONObject = [
      "id": "demo", "store": "nats", "node": "n1",
      "view": ["id": "0123456789abcdef", "nodes": ["n1", "n2"]], "shards": 4,
      "without_owner": ["shards": 0, "subscriptions": 0, "connectors": 0], "reason": nil,
      "unready": nil,
    ]
    for (name, value) in changes { cluster[name] = value }
    return ClusterDiagnosis(cluster: .object(cluster), nodes: nodes)
  }

  private func node(_ id: String, _ status: String, shards: Int64 = 0, version: String = "1")
    -> JSONValue
  {
    [
      "id": .string(id), "status": .string(status), "shards": .integer(shards), "subscriptions": 0,
      "connectors": 0, "zone": nil, "version": .string(version),
      "since": "2026-01-01T00:00:00.000Z",
      "address": "http://10.0.0.1:8420",
    ]
  }

  @Test func `a healthy cluster has no problems`() {
    let found = diagnosis([:], [node("n1", "alive", shards: 4), node("n2", "alive")])
    #expect(!found.isWrong)
    #expect(found.text.contains("No problems found."))
    let row = found.text.split(separator: "\n").first { $0.hasPrefix("n1 ") }
    #expect(row?.split(separator: " ").prefix(3) == ["n1", "alive", "4"])
  }

  @Test(
    arguments: [
      ["view": nil], ["unready": "no servers"],
      ["without_owner": ["shards": 2, "subscriptions": 1, "connectors": 0]],
    ] as [JSONObject])
  func `a node that cannot serve is a problem`(change: JSONObject) {
    #expect(diagnosis(change).findings.map(\.isWrong) == [true])
  }

  @Test func `unowned work is reported with its counts`() {
    let found = diagnosis([
      "without_owner": ["shards": 2, "subscriptions": 1, "connectors": 0], "reason": "no majority",
    ])
    #expect(
      found.findings[0].text.hasPrefix("No node owns 2 shards and 1 subscription: no majority."))
  }

  @Test func `dead nodes are a problem and draining nodes are not`() {
    let nodes = [
      node("n1", "dead"), node("n2", "leaving", shards: 1), node("n3", "leaving"),
      node("n4", "left"),
      node("n5", "alive", version: "2"),
    ]
    let found = diagnosis([:], nodes)
    #expect(found.findings.map(\.isWrong) == [true, false, false, false])
    #expect(found.findings[1].text == "n2 is draining and still owns 1 shard.")
    #expect(found.findings[3].text.contains("different versions (1, 2)"))
  }
}
