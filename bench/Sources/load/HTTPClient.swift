// A keep-alive HTTP/1.1 connection that reads either complete responses or one streaming response.
import Glibc

/// Removes chunked framing in place. It keeps state between calls, so a chunk header may span two reads.
struct ChunkFraming {
  private enum State { case size, data, dataEnd, trailer }
  private var state = State.size
  private var size = 0
  private var digits = 0
  /// Whether the last chunk and the trailer have been read.
  private(set) var isOver = false

  /// Moves the payload in `base[from..<end]` to position `write`, and returns the position of its end.
  mutating func unwrap(
    _ base: UnsafeMutableRawPointer, from: Int, to end: Int, into write: Int
  ) -> Int {
    var read = from
    var write = write
    while read < end, !isOver {
      switch state {
      case .data:
        let count = min(size, end - read)
        if read != write { memmove(base + write, base + read, count) }
        read += count
        write += count
        size -= count
        if size == 0 { state = .dataEnd }
      case .dataEnd:
        if base.load(fromByteOffset: read, as: UInt8.self) == 10 { state = .size }
        read += 1
      case .size:
        let byte = base.load(fromByteOffset: read, as: UInt8.self)
        read += 1
        if byte == 10 {
          state = size == 0 ? .trailer : .data
          digits = 0
        } else if byte != 13 {
          size = size * 16 + Int(byte <= 57 ? byte - 48 : (byte | 32) - 87)
        }
      case .trailer:
        // Count the bytes of each line, because an empty line ends the trailer.
        let byte = base.load(fromByteOffset: read, as: UInt8.self)
        read += 1
        if byte == 10 {
          isOver = digits == 0
          digits = 0
        } else if byte != 13 {
          digits += 1
        }
      }
    }
    return write
  }
}

final class HTTPClient {
  private static let inputBytes = 8 << 20

  let descriptor: CInt
  /// The buffer is large, but only the pages that are touched use memory.
  private let input = UnsafeMutableRawPointer.allocate(byteCount: inputBytes, alignment: 64)
  private var received = 0
  private var head: HTTP1.Head?
  private var framing = ChunkFraming()

  init(port: Int) { descriptor = connectLoopback(port: port) }

  func send(_ request: [UInt8]) { request.withUnsafeBytes { writeAll(descriptor, $0) } }

  /// Reads available data, and returns the response once it is complete. The body is valid until the next call.
  func receive() -> (status: Int, body: UnsafeRawBufferPointer)? {
    guard let head = read() else { return nil }
    if let length = head.contentLength {
      guard received >= head.bytes + length else { return nil }
      guard received == head.bytes + length else { fail("more bytes than one response") }
    } else if !framing.isOver {
      return nil
    }
    let body = UnsafeRawBufferPointer(start: input + head.bytes, count: received - head.bytes)
    received = 0
    self.head = nil
    return (head.status, body)
  }

  /// Reads available data of a streaming response. `consume` returns the number of bytes that it has used.
  func receive(_ consume: (UnsafeRawBufferPointer) -> Int) {
    guard let head = read() else { return }
    let body = UnsafeRawBufferPointer(start: input + head.bytes, count: received - head.bytes)
    guard head.status == 200 else { fail(String(decoding: body, as: UTF8.self)) }
    guard !framing.isOver else {
      fail("the response ended: \(String(decoding: body, as: UTF8.self))")
    }
    let used = consume(body)
    memmove(input + head.bytes, body.baseAddress! + used, body.count - used)
    received -= used
  }

  /// Reads available data and removes chunked framing. Returns the response head once it is complete.
  private func read() -> HTTP1.Head? {
    guard received < Self.inputBytes else { fail("a response exceeds \(received) bytes") }
    let count = recv(descriptor, input + received, Self.inputBytes - received, 0)
    guard count > 0 else {
      guard count < 0, errno == EAGAIN else { fail("the server closed a connection") }
      return nil
    }
    let start = received
    received += count
    if let head {
      if head.contentLength == nil {
        received = framing.unwrap(input, from: start, to: received, into: start)
      }
      return head
    }
    head = HTTP1.head(in: UnsafeRawBufferPointer(start: input, count: received))
    guard let head else { return nil }
    framing = ChunkFraming()
    if head.contentLength == nil {
      received = framing.unwrap(input, from: head.bytes, to: received, into: head.bytes)
    }
    return head
  }
}
