// The tier's metrics, and the failures that are listed as problems.
import StorageCore
import Synchronization
import Wire

/// A failure that has not been resolved yet.
package struct TierFailure: Sendable, Equatable {
  package enum Kind: Int, Sendable, CaseIterable {
    /// Small objects cannot be merged.
    case merge
    /// Records cannot be uploaded, or cannot be removed from local storage.
    case upload
    /// Objects cannot be listed or deleted, or some are missing.
    case objects
    /// A read found a corrupt object.
    case corruption
    /// The objects of a deleted stream still have erased records.
    case erasure
  }

  package var kind: Kind
  package var stream: String
  package var shard: ShardID
  package var reason: String
  package var since: Timestamp
  /// The offset that could not be read.
  var offset: Offset?
}

final class TierHealth: Sendable {
  private struct ShardHealth {
    var failures: [TierFailure] = []
    var waitingBytes = 0
    var storedBytes = 0
  }

  let uploadedBytes = Atomic<Int>(0)
  let downloadedBytes = Atomic<Int>(0)
  let readFailures = Atomic<Int>(0)
  /// The tiered shards that this node owns.
  private let shards = Mutex<[ShardID: ShardHealth]>([:])

  var failures: [TierFailure] {
    shards.withLock { $0.values.flatMap(\.failures) }
      .ordered { ($0.shard, $0.kind.rawValue) < ($1.shard, $1.kind.rawValue) }
  }

  /// A repeated failure keeps the time of the first one.
  func add(_ failure: TierFailure) {
    shards.withLock { shards in
      var (failure, known) = (failure, shards[failure.shard]?.failures ?? [])
      if let index = known.firstIndex(where: { $0.kind == failure.kind }) {
        failure.since = known.remove(at: index).since
      }
      shards[failure.shard, default: ShardHealth()].failures = known + [failure]
    }
  }

  func clear(_ kind: TierFailure.Kind, of shard: ShardID) {
    shards.withLock { $0[shard]?.failures.removeAll { $0.kind == kind } }
  }

  func clearCorruption(of shard: ShardID, in offsets: Range<Offset>) {
    shards.withLock { $0[shard]?.failures.removeAll { $0.offset.map(offsets.contains) ?? false } }
  }

  func setSizes(of shard: ShardID, waiting: Int, stored: Int) {
    shards.withLock {
      $0[shard] = ShardHealth(
        failures: $0[shard]?.failures ?? [], waitingBytes: waiting, storedBytes: stored)
    }
  }

  func forget(_ shard: ShardID) { shards.withLock { $0[shard] = nil } }

  var samples: [MetricSample] {
    let all = shards.withLock { $0 }.values
    func sample(_ name: String, _ kind: MetricSample.Kind, _ help: String, _ value: Int)
      -> MetricSample
    {
      MetricSample(name, kind, help, value: Double(value))
    }
    return [
      sample(
        "millrace_tier_waiting_bytes", .gauge, "Bytes of records that wait for their upload.",
        all.reduce(0) { $0 + $1.waitingBytes }),
      sample(
        "millrace_tier_stored_bytes", .gauge,
        "Compressed size of the retained records in the bucket.",
        all.reduce(0) { $0 + $1.storedBytes }),
      sample(
        "millrace_tier_failing_shards", .gauge, "Tiered shards with an unresolved failure.",
        all.count { !$0.failures.isEmpty }),
      sample(
        "millrace_tier_uploaded_bytes_total", .counter, "Bytes of objects that were uploaded.",
        uploadedBytes.load(ordering: .relaxed)),
      sample(
        "millrace_tier_downloaded_bytes_total", .counter, "Bytes of objects that were downloaded.",
        downloadedBytes.load(ordering: .relaxed)),
      sample(
        "millrace_tier_read_failures_total", .counter, "Reads from the bucket that failed.",
        readFailures.load(ordering: .relaxed)),
    ]
  }
}

extension ShardObjects {
  /// Lists `error` as a problem, unless it only means that the shard has moved or was deleted.
  func report(_ error: LogError, as kind: TierFailure.Kind, at offset: Offset? = nil) {
    if case .fenced = error { return }
    guard error != .gone, let entry else { return }
    let reason = if case .bucket(let reason) = error { reason } else { error.reason }
    context.health.add(
      TierFailure(
        kind: kind, stream: entry.stream, shard: shard, reason: reason,
        since: context.time.now, offset: offset))
  }
}
