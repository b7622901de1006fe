// Measures load, and decides which shard moves away from an overloaded node. Performs no I/O.
import EngineCore
import NIOCore
import Wire

extension NodeLoad {
  init(_ message: ByteBuffer) throws(PeerDecodingError) {
    self.init()
    var reader = PeerReader(message)
    total = try reader.count()
    busiest = try reader.list { reader throws(PeerDecodingError) in
      Part(shard: try reader.shard(), load: try reader.count())
    }
  }
}

/// Computes a node's load from the cumulative work counters of its shards.
struct LoadMeter {
  private struct Known {
    var work: Int
    /// An exponential moving average, in bytes per second.
    var rate: Double
  }
  private var known: [ShardID: Known] = [:]
  private var last: Duration?
  /// The time constant of the moving average.
  private static let averagingTime = Duration.seconds(10)
  static let busiestMax = 64

  /// - Parameter shards: Every shard that the node owns, with its work counter. Only stream shards can be moved.
  mutating func measure(
    _ shards: [(id: ShardID, work: Int, isStream: Bool)], now: Duration
  ) -> NodeLoad {
    let elapsed = last.map { (now - $0) / .seconds(1) } ?? 0
    last = now
    let weight = elapsed / (elapsed + Self.averagingTime / .seconds(1))
    var next: [ShardID: Known] = [:]
    next.reserveCapacity(shards.count)
    var load = NodeLoad()
    for (id, work, isStream) in shards {
      // A newly owned shard starts at a rate of zero, because its counter includes earlier periods of ownership.
      var entry = known[id] ?? Known(work: work, rate: 0)
      if elapsed > 0 { entry.rate += (Double(work - entry.work) / elapsed - entry.rate) * weight }
      entry.work = work
      next[id] = entry
      let rate = Int(entry.rate)
      load.total += rate
      if isStream, rate > 0 { load.busiest.append(NodeLoad.Part(shard: id, load: rate)) }
    }
    known = next
    load.busiest.sort { ($0.load, $1.shard) > ($1.load, $0.shard) }
    load.busiest.removeLast(max(0, load.busiest.count - Self.busiestMax))
    return load
  }
}

struct ShardMove: Sendable, Equatable {
  var shard: ShardID
  var from: NodeID
  var to: NodeID
}

/// Moves one shard at a time, and only after a sustained overload, because a move pauses appends and load fluctuates. A
/// pinned shard that stays idle returns to its hashed node, so that all nodes keep similar numbers of shards.
struct LoadBalancer {
  struct Changes: Equatable {
    var move: ShardMove?
    /// Pinned shards that have been idle for long enough to be unpinned.
    var idle: Set<ShardID> = []
    var isEmpty: Bool { move == nil && idle.isEmpty }
  }
  private let settings: BalancingSettings
  /// The time at which each overloaded node became overloaded.
  private var busySince: [NodeID: Duration] = [:]
  /// The time at which each idle pinned shard became idle.
  private var idleSince: [ShardID: Duration] = [:]

  init(_ settings: BalancingSettings) { self.settings = settings }

  /// Discards the observations, because a node could not be polled.
  mutating func forget() {
    busySince = [:]
    idleSince = [:]
  }

  /// - Parameter loads: The loads of all nodes that can own shards, sorted by node ID.
  mutating func decide(
    _ loads: [(node: NodeID, load: NodeLoad)], pinned: [ShardID] = [], now: Duration
  ) -> Changes {
    Changes(move: move(loads, now), idle: idle(loads, pinned, now))
  }

  private mutating func move(
    _ loads: [(node: NodeID, load: NodeLoad)], _ now: Duration
  ) -> ShardMove? {
    let mean = loads.reduce(0) { $0 + $1.load.total } / max(1, loads.count)
    let busy = loads.filter { $0.load.total - mean > max(settings.floor, mean * 3 / 10) }
    busySince = Dictionary(
      uniqueKeysWithValues: busy.map { ($0.node, busySince[$0.node] ?? now) })
    let overloaded = busy.filter { now - busySince[$0.node]! >= settings.maxWait }
    guard let most = overloaded.max(by: { $0.load.total < $1.load.total }),
      let least = loads.min(by: { $0.load.total < $1.load.total })
    else { return nil }
    func highest(without part: NodeLoad.Part) -> Int {
      max(most.load.total - part.load, least.load.total + part.load)
    }
    // Choose the shard that minimizes the higher of the two loads. Moving a single hot shard would only move the
    // overload.
    guard let best = most.load.busiest.min(by: { highest(without: $0) < highest(without: $1) }),
      most.load.total - highest(without: best) > mean / 10
    else { return nil }
    // Wait for the effect of this move before deciding on another.
    busySince = [:]
    return ShardMove(shard: best.shard, from: most.node, to: least.node)
  }

  private mutating func idle(
    _ loads: [(node: NodeID, load: NodeLoad)], _ pinned: [ShardID], _ now: Duration
  ) -> Set<ShardID> {
    // A node reports only its busiest shards. If its list is full, an unlisted shard may be busy too.
    if loads.contains(where: { $0.load.busiest.count >= LoadMeter.busiestMax }) { idleSince = [:] }
    let active = Set(
      loads.flatMap(\.load.busiest).filter { $0.load > settings.floor / 16 }.map(\.shard))
    idleSince = Dictionary(
      uniqueKeysWithValues: pinned.filter { !active.contains($0) }.map {
        ($0, idleSince[$0] ?? now)
      })
    return Set(idleSince.filter { now - $0.value >= settings.maxWait * 20 }.keys)
  }
}
