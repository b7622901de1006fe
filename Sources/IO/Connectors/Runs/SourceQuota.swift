// Counts the commits of one run of a source against `stored_bytes` quotas.
import EngineCore
import RunJournals
import Wire

/// Invariant: `reservations` is ordered by `endBytes`, and no `endBytes` exceeds `submittedBytes`.
struct SourceQuota {
  private let streams: [ShardID: Stream]
  private let creator: String?
  private let engine: Engine
  private let executor: any Executor
  /// The value bytes of all commits so far.
  private var submittedBytes = 0
  /// Space reserved for commits that are not durable yet. `endBytes` is `submittedBytes` after that commit.
  private var reservations: [(endBytes: Int, holds: [Quota.Hold])] = []
  /// Whether a commit was rejected.
  private(set) var isExceeded = false

  init(_ targets: [Stream], creator: String?, engine: Engine, on executor: any Executor) {
    let pairs = targets.flatMap { stream in stream.shards.map { ($0.id, stream) } }
    streams = Dictionary(pairs) { first, _ in first }
    self.creator = creator
    self.engine = engine
    self.executor = executor
  }

  /// Reserves space for the frames of one commit.
  mutating func reserve(_ frames: [TargetFrame]) throws(StorageQuotaExceeded) {
    var holds: [Quota.Hold] = []
    for frame in frames {
      // Look up the current version, because the limits can change during a run.
      guard let target = streams[frame.shard], let stream = engine.stream(named: target.name)
      else { continue }
      do throws(StorageQuotaExceeded) {
        let hold = try engine.reserveStorage(
          frame.builder.byteCount, in: stream, for: .connector, creator: creator, on: executor)
        if let hold { holds.append(hold) }
      } catch {
        isExceeded = true
        throw error
      }
    }
    submittedBytes += frames.reduce(0) { $0 + $1.builder.valuesBytes }
    if !holds.isEmpty { reservations.append((submittedBytes, holds)) }
  }

  /// Releases the reservations of durable commits, whose bytes are now part of their streams' sizes.
  /// - Parameter pendingBytes: The value bytes of the commits that are not durable yet.
  mutating func release(pendingBytes: Int) {
    let durableBytes = submittedBytes - pendingBytes
    reservations.removeFirst(reservations.prefix { $0.endBytes <= durableBytes }.count)
  }
}
