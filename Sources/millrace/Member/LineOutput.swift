// Writes lines to standard output without blocking, and buffers a limited amount for a slow reader.
import Glibc
import NIOCore

/// Confined to its event loop.
///
/// The descriptor is not made non-blocking, because other processes can share it, as with a terminal. It is polled
/// instead. A writable pipe accepts 4,096 bytes without blocking (PIPE_BUF in pipe(7)).
final class LineOutput {
  static let bytesMax = 4 << 20
  private static let chunkBytes = 4096
  private static let pause = TimeAmount.milliseconds(20)
  private static let longPause = TimeAmount.seconds(1)

  private let descriptor: CInt
  private let loop: any EventLoop
  /// Called once, when the reader has closed its end.
  private let closed: () -> Void
  /// Builds the line that reports the number of dropped lines.
  private let lost: (Int) -> ByteBuffer
  private var pending = ByteBuffer()
  /// The number of dropped lines that have not been reported yet.
  private(set) var droppedCount = 0
  private var isWaiting = false
  private(set) var isClosed = false

  init(
    _ descriptor: CInt, on loop: any EventLoop, lost: @escaping (Int) -> ByteBuffer,
    closed: @escaping () -> Void
  ) {
    self.descriptor = descriptor
    self.loop = loop
    self.lost = lost
    self.closed = closed
  }

  func write(_ line: ByteBuffer) {
    guard !isClosed else { return }
    if pending.readableBytes + line.readableBytes > Self.bytesMax {
      droppedCount += 1
      return
    }
    if droppedCount > 0 {
      pending.writeImmutableBuffer(lost(droppedCount))
      droppedCount = 0
    }
    pending.writeImmutableBuffer(line)
    if !isWaiting { drain() }
  }

  /// Checks whether the reader has closed its end, which would otherwise go unnoticed while there is no output.
  func check() {
    if !isClosed, events() & Int16(POLLERR | POLLNVAL) != 0 { close() }
  }

  private func drain() {
    isWaiting = false
    while pending.readableBytes > 0, !isClosed {
      let events = events()
      if events & Int16(POLLERR | POLLNVAL) != 0 { return close() }
      guard events & Int16(POLLOUT) != 0 else { return wait(Self.pause) }
      let count = pending.withUnsafeReadableBytes {
        Glibc.write(descriptor, $0.baseAddress, min($0.count, Self.chunkBytes))
      }
      if count < 0, errno == EINTR { continue }
      if count < 0, errno == EPIPE || errno == EBADF { return close() }
      // Retry later after errors such as a full disk. The buffer stays bounded.
      guard count > 0 else { return wait(Self.longPause) }
      pending.moveReaderIndex(forwardBy: count)
    }
    pending = ByteBuffer()
  }

  private func wait(_ pause: TimeAmount) {
    isWaiting = true
    loop.assumeIsolated().scheduleTask(in: pause) { self.drain() }
  }

  private func events() -> Int16 {
    var request = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
    return poll(&request, 1, 0) >= 0 ? request.revents : 0
  }

  private func close() {
    isClosed = true
    pending = ByteBuffer()
    closed()
  }
}
