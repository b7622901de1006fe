// Keeps what one page leaves over for the next page on the same event loop: unread frames and large buffers.
import EngineCore
import NIOCore
import Wire

/// A client that pages through history asks for the next page at once, so entries expire after a second or two.
final class PageCache {
  /// Larger bodies get a capacity at which malloc maps new memory, and the page faults cost as much as the whole read.
  private static let heapBodyBytesMax = 4 << 20

  private typealias Unread = (
    shard: Shard, offset: Offset, chunk: FrameChunk, erasureGeneration: UInt64
  )

  private let unread: ExpiringList<Unread>
  private let bodies: ExpiringList<ByteBuffer>

  init(on executor: any Executor) {
    unread = ExpiringList(bytesMax: 32 << 20, on: executor)
    bodies = ExpiringList(bytesMax: 64 << 20, on: executor)
  }

  /// Keeps `chunk` for the read that continues at `offset`. Without it, every page would read and verify the frames
  /// that the previous page had no room for.
  /// - Parameter erasureGeneration: The shard's value before `chunk` was read.
  func keepUnread(
    _ chunk: FrameChunk, of shard: Shard, from offset: Offset, asOf erasureGeneration: UInt64
  ) {
    guard offset < chunk.end else { return }
    // A slice keeps its whole buffer in memory.
    unread.add(
      (shard, offset, chunk, erasureGeneration),
      bytes: chunk.buffers.reduce(0) { $0 + $1.storageCapacity })
  }

  /// Removes and returns the frames that were kept for `offset`, unless a trim, deletion or erasure has outdated them.
  func takeUnread(of shard: Shard, from offset: Offset) -> FrameChunk? {
    guard offset >= shard.earliest, !shard.isRemoved else { return nil }
    let kept = unread.take { $0.shard === shard && $0.offset == offset }
    return kept?.erasureGeneration == shard.erasureGeneration ? kept?.chunk : nil
  }

  /// Keeps the buffer of a large body, which can be reused once the response has been sent.
  func keepBody(_ body: ByteBuffer) {
    if body.capacity > Self.heapBodyBytesMax { bodies.add(body, bytes: body.capacity) }
  }

  /// Returns an empty buffer with at least `capacity` bytes and less than twice that.
  func emptyBody(capacity: Int) -> ByteBuffer {
    bodies.take { body in
      (capacity..<2 * capacity).contains(body.capacity)
        && body.modifyIfUniquelyOwned { $0.clear() } != nil
    } ?? ByteBufferAllocator().buffer(capacity: capacity)
  }
}

/// Holds values for one to two seconds, and drops the oldest ones to stay within its limits.
private final class ExpiringList<Value> {
  private struct Entry {
    var value: Value
    let bytes: Int
    let tick: Int
  }
  /// Keeps the linear search short.
  private static var countMax: Int { 256 }

  private let bytesMax: Int
  private let executor: any Executor
  /// Oldest first.
  private var entries: [Entry] = []
  private var bytes = 0
  private var tick = 0
  private var isTicking = false

  init(bytesMax: Int, on executor: any Executor) {
    self.bytesMax = bytesMax
    self.executor = executor
  }

  /// Ignores a value that needs more than half of the space.
  func add(_ value: Value, bytes added: Int) {
    guard added <= bytesMax / 2 else { return }
    while bytes + added > bytesMax || entries.count == Self.countMax { remove(at: 0) }
    entries.append(Entry(value: value, bytes: added, tick: tick))
    bytes += added
    scheduleTick()
  }

  /// Removes and returns the oldest value that `accepts` returns true for.
  func take(where accepts: (inout Value) -> Bool) -> Value? {
    entries.indices.first { accepts(&entries[$0].value) }.map { remove(at: $0) }
  }

  @discardableResult
  private func remove(at index: Int) -> Value {
    bytes -= entries[index].bytes
    return entries.remove(at: index).value
  }

  private func scheduleTick() {
    guard !isTicking, !entries.isEmpty else { return }
    isTicking = true
    let list = Confined(self, to: executor)
    executor.schedule(after: .seconds(1)) { list.value.ticked() }
  }

  private func ticked() {
    while entries.first.map({ $0.tick < tick }) == true { remove(at: 0) }
    tick += 1
    isTicking = false
    scheduleTick()
  }
}
