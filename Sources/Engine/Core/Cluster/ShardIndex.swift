// Finds a cluster's shards by ID, and keeps count of them.
import Synchronization
import Wire

/// Finds a shard by its ID, for calls from other nodes.
package final class ShardIndex: Sendable {
  package struct Entry: Sendable {
    package var shard: Shard
    /// The name of the shard's stream, or nil for a journal or a connector log.
    package var stream: String?
    /// The name of the subscription whose journal the shard is.
    package var subscription: String?
  }
  /// The shards of streams and the subscriptions of one node.
  package struct Owned: Sendable {
    package var shards = 0
    package var subscriptions = 0
  }
  private struct Tally {
    let map: PlacementMap
    var nodes: [Owned]

    mutating func add(_ count: Int, for entry: Entry?) {
      guard let entry else { return }
      let node = map.node(of: entry.shard) ?? 0
      if entry.stream != nil { nodes[node].shards += count }
      if entry.subscription != nil { nodes[node].subscriptions += count }
    }
  }

  /// Changes only while `entries` is locked.
  private let tally = Mutex<Tally?>(nil)
  private let entries = Mutex<[ShardID: Entry]>([:])
  /// Changes only while `entries` is locked.
  private let partitionedCount = Atomic<Int>(0)

  /// The number of shards of multi-shard streams, and the number of all other shards.
  package var counts: (partitioned: Int, single: Int) {
    entries.withLock { entries in
      let partitioned = partitionedCount.load(ordering: .relaxed)
      return (partitioned, entries.count - partitioned)
    }
  }

  /// Returns the counts for each node of `map`, or the totals if it has no nodes.
  func owned(under map: PlacementMap) -> [Owned] {
    entries.withLock { entries in
      if let known = tally.withLock({ $0 }), known.map === map { return known.nodes }
      var fresh = Tally(map: map, nodes: Array(repeating: Owned(), count: max(1, map.nodes.count)))
      for entry in entries.values { fresh.add(1, for: entry) }
      tally.withLock { $0 = fresh }
      return fresh.nodes
    }
  }

  /// Returns the entries that match, in no particular order. `isIncluded` must not take a lock.
  package func filter(_ isIncluded: (Shard) -> Bool) -> [Entry] {
    entries.withLock { $0.values.filter { isIncluded($0.shard) } }
  }

  /// A nil bound does not apply.
  package func sortedIDs(after first: ShardID?, through last: ShardID?) -> [ShardID] {
    entries.withLock { Array($0.keys) }
      .filter { id in first.map { id > $0 } ?? true && id <= last ?? id }.sorted()
  }

  package subscript(_ id: ShardID) -> Entry? { entries.withLock { $0[id] } }

  /// Adds the shards of a created resource, or removes those of a deleted one. An update never changes the shards.
  /// `stream` is the resource's name if it is a stream.
  func replace(
    _ before: [Shard]?, with now: [Shard]?, of stream: String?, subscription: String? = nil
  ) {
    entries.withLock { entries in
      let count = entries.count
      defer {
        if (now ?? before)?.first?.shardCount != 1 {
          partitionedCount.add(entries.count - count, ordering: .relaxed)
        }
      }
      switch (before, now) {
      case (nil, let now?):
        for shard in now {
          let entry = Entry(shard: shard, stream: stream, subscription: subscription)
          guard entries.updateValue(entry, forKey: shard.id) == nil else { continue }
          tally.withLock { $0?.add(1, for: entry) }
        }
      case (let before?, nil):
        for shard in before {
          let entry = entries.removeValue(forKey: shard.id)
          tally.withLock { $0?.add(-1, for: entry) }
        }
      default: break
      }
    }
  }
}
