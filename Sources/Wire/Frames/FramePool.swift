// Reuses the buffers of small frames after all other references to them are released.
import NIOCore

/// A pool belongs to one thread, but its frames may move to any thread. They are released in roughly the order of their
/// creation. The pool exists because glibc caches no blocks above 1 KiB, and consolidates all small blocks whenever it
/// allocates a larger one.
public final class FramePool {
  private static let capacityMax = 4 << 10
  /// The number of buffers per capacity, which allows 4 MiB in total.
  private static let countMax = 512

  /// Indexed by the logarithm of the capacity, so that a small frame never retains a large buffer. Oldest first.
  private var buffers = [CircularBuffer<ByteBuffer>](
    repeating: [], count: capacityMax.trailingZeroBitCount + 1)

  public init() {}

  /// Returns an empty, uniquely referenced buffer with capacity for `count` bytes.
  func take(_ count: Int) -> ByteBuffer {
    let power = Int.bitWidth - (count - 1).leadingZeroBitCount
    if count <= Self.capacityMax, var oldest = buffers[power].popFirst() {
      if oldest.modifyIfUniquelyOwned({ $0.clear() }) != nil { return oldest }
      // A reader may hold the buffer for a long time, so a full pool drops it.
      if buffers[power].count < Self.countMax - 1 { buffers[power].prepend(oldest) }
    }
    return ByteBufferAllocator().buffer(capacity: count)
  }

  /// Registers a filled buffer from `take` for later reuse.
  func lend(_ buffer: ByteBuffer) {
    let capacity = buffer.storageCapacity
    if capacity <= Self.capacityMax { buffers[capacity.trailingZeroBitCount].append(buffer) }
  }
}
