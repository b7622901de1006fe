// Allocates shard IDs, which are never reused.
import Synchronization
import Wire

/// A range of reserved shard IDs. IDs are reserved in blocks, so that creating a stream usually writes only one
/// document. The IDs that remain when the process exits are never used.
package struct ShardIDBlock: Sendable {
  package static let bucket = "counters"
  package static let key = "next_shard"
  private static let blockSize: UInt64 = 1000

  private(set) var next: UInt64 = 1
  /// All IDs below this one are reserved.
  private(set) var end: UInt64 = 1
  var revision: Revision?

  init() {}
  init(next: UInt64, end: UInt64, revision: Revision) {
    self.next = next
    self.end = end
    self.revision = revision
  }

  /// Creates an exhausted block from the stored counter. Returns nil if the counter is not a number.
  init?(reserved record: MetaRecord) {
    guard let end = UInt64(String(decoding: record.value, as: UTF8.self)) else { return nil }
    self.init(next: end, end: end, revision: record.revision)
  }

  mutating func allocate(_ count: Int) -> [ShardID]? {
    guard end - next >= UInt64(count) else { return nil }
    defer { next += UInt64(count) }
    return (0..<UInt64(count)).map { ShardID(next + $0) }
  }

  func grown(by count: Int) -> ShardIDBlock {
    var larger = self
    larger.end += max(Self.blockSize, UInt64(count))
    return larger
  }

  /// The same counter with `count` IDs that will never be allocated, and none reserved.
  func skipping(_ count: Int) -> ShardIDBlock {
    var later = self
    later.end += UInt64(count)
    later.next = later.end
    return later
  }

  var encoded: [UInt8] { Array(String(end).utf8) }
}

/// Allocates the shard IDs of streams, subscriptions and connectors. Thread-safe.
package final class ShardIDs: Sendable {
  package typealias Reply = @Sendable (Result<[ShardID], CatalogError>) -> Void
  private struct State {
    var block: ShardIDBlock
    /// Whether the stored counter may differ from `block`.
    var isStale = false
  }

  private let state: Mutex<State>
  private let queue = PerNameQueue()
  private let meta: any MetaStore

  init(_ block: ShardIDBlock, meta: any MetaStore) {
    state = Mutex(State(block: block))
    self.meta = meta
  }

  func stop() { queue.stop() }

  /// Allocates `count` new IDs, and reserves another block in the metadata store if necessary.
  package func allocate(_ count: Int, on executor: any Executor, reply: @escaping Reply) {
    let isQueued = queue.enqueue("") { [self] done in
      ready(on: executor) { [self] ready in
        if case .failure(let error) = ready {
          done()
          return reply(.failure(error))
        }
        if let ids = state.withLock({ $0.block.allocate(count) }) {
          done()
          return reply(.success(ids))
        }
        reserve(count, attempts: 10, on: executor) { outcome in
          done()
          reply(outcome)
        }
      }
    }
    if !isQueued { reply(.failure(.stopping)) }
  }

  /// Leaves `count` IDs permanently unused. No allocation may be in progress.
  package func skip(_ count: Int) { state.withLock { $0.block = $0.block.skipping(count) } }

  private func reserve(
    _ count: Int, attempts: Int, on executor: any Executor, reply: @escaping Reply
  ) {
    let block = state.withLock { $0.block }
    let larger = block.grown(by: count)
    meta.put(
      ShardIDBlock.bucket, ShardIDBlock.key, larger.encoded,
      if: block.revision.map { .at($0) } ?? .absent, on: executor
    ) { [self] result in
      if case .failure(let error) = result, error.invalidatesCache {
        state.withLock { $0.isStale = true }
      }
      if case .failure(.conflict) = result, attempts > 1 {
        // Another node reserved a block first.
        return ready(on: executor) { [self] ready in
          if case .failure(let error) = ready { return reply(.failure(error)) }
          reserve(count, attempts: attempts - 1, on: executor, reply: reply)
        }
      }
      reply(
        result.mapError(CatalogError.init).map { revision in
          state.withLock { state in
            state.block = larger
            state.block.revision = revision
            return state.block.allocate(count)!
          }
        })
    }
  }

  /// Reloads the counter if it may be stale.
  private func ready(
    on executor: any Executor, then: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    guard state.withLock({ $0.isStale }) else { return then(.success(())) }
    meta.get(ShardIDBlock.bucket, ShardIDBlock.key, on: executor) { [self] result in
      switch result {
      case .failure(let error): then(.failure(.unreadable(error)))
      case .success(let record):
        let stored = record.map(ShardIDBlock.init(reserved:)) ?? ShardIDBlock()
        guard let stored else {
          return then(
            .failure(.unreadable(.failed("the shard ID counter is not a number"))))
        }
        state.withLock { $0 = State(block: stored) }
        then(.success(()))
      }
    }
  }
}
