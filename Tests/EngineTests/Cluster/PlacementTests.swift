// Tests that shard placement is even and stable, and tests pinned shards and the quorum check.
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage

@Suite struct PlacementTests {
  private func map(_ names: String...) -> PlacementMap {
    PlacementMap(serial: 1, nodes: names.map { NodeID($0) })
  }

  private func owners(of count: UInt64, in map: PlacementMap) -> [NodeID] {
    (1...count).map { map.nodes[map.node(ShardID($0), index: 0, of: 1)] }
  }

  @Test func `each node owns about an equal share of a thousand shards`() {
    let owners = owners(of: 1000, in: map("a", "b", "c"))
    for node in ["a", "b", "c"] {
      let held = owners.count { $0.text == node }
      #expect((280...390).contains(held), "\(node) has \(held)")
    }
  }

  @Test func `a new node takes its share, and no other shard moves`() {
    let before = owners(of: 1000, in: map("a", "b", "c"))
    let after = owners(of: 1000, in: map("a", "b", "c", "d"))
    let moved = zip(before, after).filter { $0 != $1 }
    #expect(moved.allSatisfy { $0.1.text == "d" })
    #expect((200...300).contains(moved.count), "\(moved.count) moved")
  }

  @Test(arguments: [2, 3, 4, 8, 64])
  func `a stream's shards are spread evenly`(count: Int) {
    let map = map("a", "b", "c")
    for first in stride(from: UInt64(1), to: 2000, by: 97) {
      let nodes = (0..<count).map {
        map.node(ShardID(first + UInt64($0)), index: $0, of: count)
      }
      let most = (0..<3).map { node in nodes.count { $0 == node } }.max()!
      #expect(most <= (count + 2) / 3)
    }
  }

  @Test func `a pinned shard stays on its node while that node is a member`() {
    let shard = Shard(
      id: ShardID(7), index: 0, shardCount: 1,
      executor: TestExecutor(name: "lane", scheduler: TestScheduler()),
      summary: ShardSummary(earliest: .zero, tail: .zero, bytes: 0))
    let names = ["a", "b", "c"].map { NodeID($0) }
    let free = PlacementMap(serial: 1, nodes: names).node(of: shard)!
    let other = names[(free + 1) % 3]
    var pins = PinnedShards()
    pins.pin(shard.id, to: other)
    let read = PinnedShards(decoding: pins.encoded, revision: Revision(1))
    #expect(read.pins == pins.pins)
    let pinned = PlacementMap(serial: 2, nodes: names, pins: read.pins)
    #expect(pinned.nodes[pinned.node(of: shard)!] == other)
    let without = names.filter { $0 != other }
    let moved = PlacementMap(serial: 3, nodes: without, pins: read.pins)
    #expect(moved.nodes[moved.node(of: shard)!] == names[free])
  }

  @Test func `the oldest pin is evicted at the limit, and an invalid document pins nothing`() {
    var pins = PinnedShards()
    for id in 0...UInt64(PinnedShards.countMax) { pins.pin(ShardID(id), to: NodeID("a")) }
    pins.pin(ShardID(5), to: NodeID("b"))
    #expect(pins.pins.count == PinnedShards.countMax && pins.pins.first?.shard == ShardID(1))
    #expect(pins.pins.last == PinnedShards.Pin(shard: ShardID(5), node: NodeID("b")))
    for text in ["", "{}", "[1,[2],[\"x\",\"a\"],[\"1\",2]]", "[[\"1\""] {
      #expect(PinnedShards(decoding: Array(text.utf8), revision: Revision(1)).pins.isEmpty)
    }
  }

  @Test func `a view that lost half of the nodes is rejected`() {
    var classify = QuorumCheck()
    func accepts(_ names: String..., leaving: Set<String> = []) -> Bool {
      classify.accepts(
        ClusterView(
          nodes: names.map { ClusterNode(id: NodeID($0), isDraining: leaving.contains($0)) }))
    }
    let results = [
      accepts("a"), accepts("a", "b", "c"), accepts("a"), accepts("a", "b"),
      // A node that leaves gracefully no longer counts towards the quorum.
      accepts("a", "b", leaving: ["b"]), accepts("a"),
    ]
    #expect(results == [true, true, false, true, true, true])
  }
}
