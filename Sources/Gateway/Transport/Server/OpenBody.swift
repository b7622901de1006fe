// Buffers a streamed request body between the transport and its handler.
import NIOCore

/// A request body that the handler reads while it arrives. Unread bytes apply backpressure to the client.
///
/// Confined to its connection's event loop.
package final class OpenBody {
  package enum End {
    case whole
    /// The client disconnected or stopped sending before the end of the body.
    case cut
    /// The input is no longer valid HTTP.
    case broken(TransportProblem)
  }

  /// The buffer limit for one body, and the lower limit that applies when all bodies use over half of their budget.
  private static let bytesMax = 512 << 10
  private static let bytesMaxUnderPressure = 32 << 10
  /// Smaller chunks are copied together, because each would otherwise keep a whole read buffer alive.
  private static let smallBytes = 4 << 10

  private let loop: LoopState?
  private var chunks: [ByteBuffer] = []
  private var isLastOwn = false
  /// The bytes that have arrived and have not been taken.
  package private(set) var count = 0
  package private(set) var end: End?
  private var isNotifyScheduled = false
  /// Called asynchronously after data or the end of the body has arrived.
  package var onArrival: (() -> Void)?
  /// Called when a full buffer has been emptied.
  var onCapacity: (() -> Void)?
  private var wasFull = false
  /// Bytes that the handler has taken but cannot process yet. They still count towards the memory budget.
  package var keptBytes = 0 {
    didSet { loop?.counters.heldBodyBytes += keptBytes - oldValue }
  }

  init(on loop: LoopState) { self.loop = loop }

  /// Wraps a body that is already complete.
  package init(whole: ByteBuffer) {
    loop = nil
    chunks = [whole]
    count = whole.readableBytes
    end = .whole
  }

  /// Whether the client may send more.
  var hasRoom: Bool {
    let hasRoom = count < (isMemoryShort ? Self.bytesMaxUnderPressure : Self.bytesMax)
    if !hasRoom { wasFull = true }
    return hasRoom
  }

  /// Whether request bodies use more than half of their budget.
  package var isMemoryShort: Bool { loop?.isBodyMemoryShort ?? false }

  func add(_ chunk: ByteBuffer) {
    let bytes = chunk.readableBytes
    if bytes == 0 || end != nil { return }
    count += bytes
    loop?.counters.heldBodyBytes += bytes
    if bytes >= Self.smallBytes {
      chunks.append(chunk)
      isLastOwn = false
    } else if isLastOwn {
      chunks[chunks.count - 1].writeImmutableBuffer(chunk)
    } else {
      chunks.append(ByteBuffer(bytes: chunk.readableBytesView))
      isLastOwn = true
    }
    notify()
  }

  func finish(_ end: End) {
    if self.end != nil { return }
    self.end = end
    notify()
  }

  private func notify() {
    guard !isNotifyScheduled, let loop else { return }
    isNotifyScheduled = true
    loop.eventLoop.assumeIsolated().execute { [self] in
      isNotifyScheduled = false
      onArrival?()
    }
  }

  /// Removes and returns all buffered chunks.
  package func take() -> [ByteBuffer] {
    let taken = chunks
    chunks = []
    isLastOwn = false
    loop?.counters.heldBodyBytes -= count
    count = 0
    if wasFull {
      wasFull = false
      onCapacity?()
    }
    return taken
  }

  /// The exchange is over. A handler that reads the body keeps what has arrived; otherwise it is freed here.
  func abandon() {
    if onArrival == nil { close() } else { finish(.cut) }
  }

  /// Frees the buffer once the handler has finished with the body.
  package func close() {
    onArrival = nil
    onCapacity = nil
    keptBytes = 0
    _ = take()
    if end == nil { end = .cut }
  }
}
