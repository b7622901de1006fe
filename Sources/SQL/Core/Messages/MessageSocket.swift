// Sends and receives length-prefixed messages on the socket between the server and a worker.
import DequeModule
import Glibc
import NIOCore

/// On the socket, a message is its kind (one byte), its body's length (four bytes, little-endian) and its body. Both
/// ends run the same executable, so the protocol has no version.
package struct WorkerMessage {
  package enum Kind: UInt8, MessageField, Sendable {
    // From the server.
    case setup, check, equalities, evaluate, statement, opened, batch, call
    // From the worker.
    case ready, filtered, open, next, close, columns, rows, finished, returned
    /// From the worker: the statement has written temporary files.
    case spilled
    case earlyWarnings
  }

  package var kind: Kind
  package var body: ByteBuffer

  package init(_ kind: Kind, _ write: (inout ByteBuffer) -> Void = { _ in }) {
    self.kind = kind
    body = ByteBuffer()
    write(&body)
  }
}

package enum MessageFailure: Error {
  case closed
  /// The other process sent something that the protocol does not allow.
  case malformed
}

/// Works on a blocking descriptor (in the worker) and on a non-blocking one (in the server).
package struct MessageSocket {
  private static let headerBytes = 5
  /// Smaller parts are copied so that they share a system call. Larger ones are written from where they are.
  private static let copiedBytesMax = 16 << 10
  private static let readBytes = 64 << 10

  package let descriptor: CInt
  private let bodyBytesMax: Int
  private var unsent = Deque<ByteBuffer>()
  /// Small parts that follow those in `unsent`.
  private var gathered = ByteBuffer()
  private var received = ByteBufferAllocator().buffer(capacity: readBytes)
  /// The message whose body is being read, directly into its own buffer.
  private var incomplete: (message: WorkerMessage, bodyBytes: Int)?

  package init(_ descriptor: CInt, bodyBytesMax: Int) {
    self.descriptor = descriptor
    self.bodyBytesMax = bodyBytesMax
  }

  package var hasUnsentBytes: Bool { !unsent.isEmpty || gathered.readableBytes > 0 }

  /// Queues a message, whose body continues with `attachments`.
  package mutating func enqueue(_ message: WorkerMessage, attachments: [ByteBuffer] = []) {
    let bodyBytes = attachments.reduce(message.body.readableBytes) { $0 + $1.readableBytes }
    gathered.writeInteger(message.kind.rawValue)
    gathered.writeInteger(UInt32(bodyBytes), endianness: .little)
    enqueue(part: message.body)
    for attachment in attachments { enqueue(part: attachment) }
  }

  private mutating func enqueue(part: ByteBuffer) {
    if part.readableBytes <= Self.copiedBytesMax {
      gathered.writeImmutableBuffer(part)
    } else {
      finishGathering()
      unsent.append(part)
    }
  }

  private mutating func finishGathering() {
    guard gathered.readableBytes > 0 else { return }
    unsent.append(gathered)
    gathered = ByteBuffer()
  }

  /// Writes queued bytes until none are left or the socket is full. If the other end is closed, they are discarded,
  /// and `receive` reports that after the messages that have already arrived.
  package mutating func flush() {
    finishGathering()
    while let first = unsent.first {
      let count = first.withUnsafeReadableBytes { write(descriptor, $0.baseAddress, $0.count) }
      if count == first.readableBytes {
        unsent.removeFirst()
      } else if count >= 0 {
        unsent[0].moveReaderIndex(forwardBy: count)
      } else if errno == EAGAIN {
        return
      } else if errno != EINTR {
        unsent.removeAll()
      }
    }
  }

  /// Returns the next message, or nil if the descriptor is non-blocking and no complete message has arrived.
  package mutating func receive() throws(MessageFailure) -> WorkerMessage? {
    while incomplete == nil {
      if received.readableBytes >= Self.headerBytes {
        try startMessage()
      } else {
        received.discardReadBytes()
        guard try Self.read(descriptor, into: &received, bytesMax: received.writableBytes) else {
          return nil
        }
      }
    }
    guard case (var message, let bodyBytes)? = incomplete.take() else { return nil }
    while message.body.readableBytes < bodyBytes {
      let missing = bodyBytes - message.body.readableBytes
      guard try Self.read(descriptor, into: &message.body, bytesMax: missing) else {
        incomplete = (message, bodyBytes)
        return nil
      }
    }
    return message
  }

  private mutating func startMessage() throws(MessageFailure) {
    let kind: WorkerMessage.Kind = try received.take()
    guard let length = received.readInteger(endianness: .little, as: UInt32.self),
      length <= bodyBytesMax
    else { throw .malformed }
    let available = min(Int(length), received.readableBytes)
    let message = WorkerMessage(kind) { body in
      body.reserveCapacity(Int(length))
      received.withUnsafeReadableBytes {
        _ = body.writeBytes(UnsafeRawBufferPointer(rebasing: $0[..<available]))
      }
    }
    received.moveReaderIndex(forwardBy: available)
    incomplete = (message, Int(length))
  }

  /// Returns false if the read would block.
  private static func read(
    _ descriptor: CInt, into buffer: inout ByteBuffer, bytesMax: Int
  ) throws(MessageFailure) -> Bool {
    var (count, code) = (0, CInt(0))
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: bytesMax) {
      count = Glibc.read(descriptor, $0.baseAddress, bytesMax)
      code = errno
      return max(count, 0)
    }
    if count > 0 || count < 0 && code == EINTR { return true }
    guard count < 0, code == EAGAIN else { throw .closed }
    return false
  }
}
