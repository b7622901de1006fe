// The numbers of shards: each given once and never again, whatever it was for.
import Storage
import Synchronization
import Wire

/// Shard IDs that may be given out: reserved in blocks, so that creating a stream writes one document, not two.
/// What is left of a block when the process ends is never used.
struct ShardIDBlock: Sendable {
  static let bucket = "counters"
  static let key = "next_shard"
  private static let blockSize: UInt64 = 1000

  private(set) var next: UInt64 = 1
  /// Reserved: every ID below it.
  private(set) var end: UInt64 = 1
  var revision: Revision?

  init() {}
  init(next: UInt64, end: UInt64, revision: Revision) {
    self.next = next
    self.end = end
    self.revision = revision
  }

  /// What `record` says was reserved; nil if it says nothing of the kind.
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

/// Gives shard IDs to whatever the catalog makes: the shards of streams, the journals of subscriptions.
final class ShardIDs: Sendable {
  typealias Reply = @Sendable (Result<[ShardID], CatalogError>) -> Void
  private struct State {
    var block: ShardIDBlock
    /// The metadata store may hold another number than is known here.
    var isDoubtful = false
  }

  private let state: Mutex<State>
  private let turns = NameTurns()
  private let meta: any MetaStore

  init(_ block: ShardIDBlock, meta: any MetaStore) {
    state = Mutex(State(block: block))
    self.meta = meta
  }

  func stop() { turns.stop() }

  /// Gives `count` IDs that nobody had, reserving a further block in the metadata store when they run out.
  func allocate(_ count: Int, on executor: any Executor, reply: @escaping Reply) {
    let isQueued = turns.enqueue("") { [self] done in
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

  /// Allocates one ID after leaving `count` IDs permanently unused. No other allocation may be in progress.
  func allocate(afterSkipping count: Int, on executor: any Executor, reply: @escaping Reply) {
    state.withLock { $0.block = $0.block.skipping(count) }
    allocate(1, on: executor, reply: reply)
  }

  private func reserve(
    _ count: Int, attempts: Int, on executor: any Executor, reply: @escaping Reply
  ) {
    let block = state.withLock { $0.block }
    let larger = block.grown(by: count)
    meta.put(
      ShardIDBlock.bucket, ShardIDBlock.key, larger.encoded,
      if: block.revision.map { .at($0) } ?? .absent, on: executor
    ) { [self] result in
      if case .failure(let error) = result, error.leavesDoubt {
        state.withLock { $0.isDoubtful = true }
      }
      if case .failure(.conflict) = result, attempts > 1 {
        // Another node reserves too.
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

  /// Learns what the store holds, if that is in doubt.
  private func ready(
    on executor: any Executor, then: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    guard state.withLock({ $0.isDoubtful }) else { return then(.success(())) }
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
