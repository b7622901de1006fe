// Tests when the load balancer moves a shard, and which shard it chooses.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import EngineServices

private func load(_ parts: [UInt64: Int], beside rest: Int = 0) -> NodeLoad {
  NodeLoad(
    total: parts.values.reduce(rest, +),
    busiest: parts.map { NodeLoad.Part(shard: ShardID($0.key), load: $0.value) }
      .sorted { $0.load > $1.load })
}

private let megabyte = 1 << 20

@Suite struct LoadBalancerTests {
  private typealias Loads = [(node: NodeID, load: NodeLoad)]

  /// Runs the balancer every five seconds, and returns each move with its time in seconds.
  private func moves(_ seconds: Int, _ loads: (Int) -> [NodeLoad]) -> [(at: Int, move: ShardMove)] {
    var balancer = LoadBalancer(BalancingSettings())
    return stride(from: 0, through: seconds, by: 5).compactMap { second in
      let named = zip(["a", "b", "c"], loads(second)).map { (NodeID($0), $1) }
      return balancer.decide(named, now: .seconds(second)).move.map { (second, $0) }
    }
  }

  @Test func `thirty seconds of overload moves the shard that best evens out the load`() {
    let busy = load([1: 50 * megabyte, 2: 30 * megabyte, 3: 5 * megabyte])
    let calm = load([4: 10 * megabyte])
    let moved = moves(40) { _ in [calm, busy, load([5: 8 * megabyte])] }
    #expect(
      moved.map(\.at) == [30]
        && moved[0].move == ShardMove(shard: ShardID(2), from: NodeID("b"), to: NodeID("c")))
  }

  @Test func `short or intermittent bursts move nothing`() {
    let calm = load([1: 10 * megabyte, 2: 10 * megabyte])
    let busy = load([1: 50 * megabyte, 2: 10 * megabyte])
    #expect(moves(300) { [$0 % 40 < 25 ? busy : calm, calm, calm] }.isEmpty)
  }

  @Test func `an imbalance at low load moves nothing`() {
    #expect(moves(300) { _ in [load([1: 500_000, 2: 500_000]), load([:]), load([:])] }.isEmpty)
  }

  @Test func `a single busy shard stays, because moving it would not help`() {
    #expect(moves(300) { _ in [load([1: 90 * megabyte]), load([:]), load([:])] }.isEmpty)
  }

  @Test func `load from unmovable shards causes no moves`() {
    let journals = load([1: megabyte], beside: 90 * megabyte)
    let moved = moves(300) { _ in [journals, load([:]), load([:])] }
    #expect(moved.isEmpty)
  }

  @Test func `repeated balancing converges`() {
    var homes: [UInt64: Int] = [:]
    for shard in 1...12 { homes[UInt64(shard)] = shard <= 10 ? 0 : 1 }
    var balancer = LoadBalancer(BalancingSettings())
    var count = 0
    for second in stride(from: 0, through: 3600, by: 5) {
      let loads = (0..<3).map { node in
        load(
          Dictionary(
            uniqueKeysWithValues: homes.filter { $0.value == node }
              .map { ($0.key, Int($0.key) * megabyte) }))
      }
      let nodes = ["a", "b", "c"].map { NodeID($0) }
      let named = Array(zip(nodes, loads))
      if let move = balancer.decide(named.map { ($0, $1) }, now: .seconds(second)).move {
        homes[move.shard.rawValue] = nodes.firstIndex(of: move.to)!
        count += 1
      }
    }
    let totals = (0..<3).map { node in
      homes.reduce(0) { $0 + ($1.value == node ? Int($1.key) : 0) }
    }
    #expect(totals.max()! * 10 <= 78 * 13 / 3 && count < 10, "\(totals) after \(count) moves")
  }

  @Test func `a missing load report restarts the thirty seconds`() {
    var balancer = LoadBalancer(BalancingSettings())
    let loads = [
      (node: NodeID("a"), load: load([1: 9 * megabyte, 2: 9 * megabyte])),
      (node: NodeID("b"), load: load([:])),
    ]
    #expect(balancer.decide(loads, now: .seconds(0)).move == nil)
    balancer.forget()
    #expect(balancer.decide(loads, now: .seconds(31)).move == nil)
    #expect(balancer.decide(loads, now: .seconds(62)).move != nil)
  }

  @Test func `each busy node has its own timer, regardless of which is busier`() {
    let moved = moves(30) { second in
      let more = second % 10 == 0 ? 1 : 0
      return [
        load([1: (20 + more) * megabyte, 2: 20 * megabyte]),
        load([3: (21 - more) * megabyte, 4: 20 * megabyte]), load([:]),
      ]
    }
    #expect(moved.map(\.at) == [30] && moved[0].move.to == NodeID("c"))
  }

  @Test func `a pinned shard is unpinned after ten nearly idle minutes`() {
    var balancer = LoadBalancer(BalancingSettings())
    let pinned = [ShardID(1), ShardID(2)]
    var gone: [Int: Set<ShardID>] = [:]
    for second in stride(from: 0, through: 700, by: 5) {
      let loads = [
        (node: NodeID("a"), load: load([1: 30_000])),
        (node: NodeID("b"), load: load([2: megabyte])),
      ]
      let changes = balancer.decide(loads, pinned: pinned, now: .seconds(second))
      if !changes.isEmpty, gone.isEmpty { gone[second] = changes.idle }
    }
    #expect(gone == [600: [ShardID(1)]])
  }

  // MARK: Measuring

  @Test func `the load meter tracks work per shard and forgets shards that left`() {
    var meter = LoadMeter()
    var work = 0
    var measured = NodeLoad()
    for second in stride(from: 0, through: 60, by: 5) {
      work = second * 1_000_000
      measured = meter.measure(
        [(ShardID(1), work, true), (ShardID(2), work * 2, false)], now: .seconds(second))
    }
    #expect((2_900_000...3_000_000).contains(measured.total), "\(measured.total)")
    #expect(measured.busiest.map(\.shard) == [ShardID(1)])
    #expect(meter.measure([], now: .seconds(65)).total == 0)
    // When a shard returns from another node, its earlier work does not count as load.
    let back = meter.measure([(ShardID(1), work, true)], now: .seconds(70))
    #expect(back.total == 0)
  }

  @Test func `a node's load round-trips through its peer message`() throws {
    let completed = load([7: 70, 8: 80], beside: 5)
    #expect(try NodeLoad(completed.message) == completed)
    #expect(throws: PeerDecodingError.self) { try NodeLoad(ByteBuffer(bytes: [1, 9, 9])) }
  }
}

extension NodeLoad {
  fileprivate init(total: Int, busiest: [Part] = []) {
    self.init()
    (self.total, self.busiest) = (total, busiest)
  }
}
