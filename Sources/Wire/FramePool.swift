// The buffers of short frames, used again once everybody else has let go of them.
import NIOCore

/// Belongs to one thread; its frames may go anywhere. They are let go of in about the order in which they were made.
/// glibc keeps nothing above 1 KiB at hand, and tidies up all its small blocks whenever it looks for a larger one.
public final class FramePool {
  private static let capacityMax = 4 << 10
  /// Of each capacity: 4 MiB in all.
  private static let countMax = 512

  /// By the power of two of their capacity, so that no short frame keeps a long buffer alive; the oldest first.
  private var lent = [CircularBuffer<ByteBuffer>](
    repeating: [], count: capacityMax.trailingZeroBitCount + 1)

  public init() {}

  /// An empty buffer with room for `count` bytes, which nobody else holds.
  func take(_ count: Int) -> ByteBuffer {
    let power = Int.bitWidth - (count - 1).leadingZeroBitCount
    if count <= Self.capacityMax, var oldest = lent[power].popFirst() {
      if oldest.modifyIfUniquelyOwned({ $0.clear() }) != nil { return oldest }
      // Unless there is no room: a reader may hold it for long.
      if lent[power].count < Self.countMax - 1 { lent[power].prepend(oldest) }
    }
    return ByteBufferAllocator().buffer(capacity: count)
  }

  /// Remembers one that `take` gave, when it is filled.
  func lend(_ buffer: ByteBuffer) {
    let capacity = buffer.storageCapacity
    if capacity <= Self.capacityMax { lent[capacity.trailingZeroBitCount].append(buffer) }
  }
}
