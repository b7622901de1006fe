// The transport's limits on sizes, counts and times.
import NIOCore

/// Times use the monotonic clock and are accurate to one `tick`.
package struct TransportLimits: Sendable, Equatable {
  /// Open connections over all event loops. Further connections get a 503 and are closed.
  package var connectionsMax = 50_000
  /// Further connections that may be open to receive that 503. The listener pauses rather than exceed it.
  package var rejectedConnectionsMax = 1024
  /// The size of a request line (414 if exceeded). A cursor uses at most 512 bytes of it.
  package var requestLineBytesMax = 8 << 10
  /// The size of a request head, or of a chunked body's trailers (431 if exceeded).
  package var headBytesMax = 32 << 10
  /// The number of header fields in a head (431 if exceeded).
  package var headFieldsMax = 128
  /// The size of a request body before decompression (413 if exceeded).
  package var bodyBytesMax = 4 << 20
  /// The memory for request bodies that have no response yet, over all event loops (503 if exceeded).
  package var heldBodyBytesMax = 512 << 20
  /// The memory for large unread responses, over all event loops. Above it, reads of records get a 429.
  package var heldAnswerBytesMax = 512 << 20
  /// The unsent output above which a connection is not read. `onDrain` is called below a quarter of it.
  package var unsentBytesMax = 256 << 10
  /// The outstanding requests on one HTTP/1.1 connection.
  package var pipelinedMax = 32
  /// The concurrent streams on one HTTP/2 connection.
  var concurrentStreamsMax = 256
  /// The time from the first byte of a head to its last (408 if exceeded).
  package var headTime = Duration.seconds(10)
  /// The interval at which a request body is checked against `bytesPerSecondMin`.
  package var bodyStallTime = Duration.seconds(30)
  /// The minimum rate for sending a body or reading a response, so that slow clients cannot tie up memory.
  package var bytesPerSecondMin = 64
  /// How long a connection without requests stays open.
  package var idleTime = Duration.seconds(75)
  /// How long output may wait for a peer that has not been reading; see `SendProgress`.
  package var writeStallTime = Duration.seconds(30)
  /// How long a peer may keep sending after the connection's last response, so that it can still read that response.
  package var lingerTime = Duration.seconds(5)
  /// The resolution of the timers.
  package var tick = Duration.milliseconds(500)

  package init() {}

  /// The number of ticks after which `duration` has certainly passed. The first tick may come at once.
  func ticks(_ duration: Duration) -> UInt64 {
    let tickNanoseconds = tick.nanoseconds
    return UInt64(max(1, (duration.nanoseconds + tickNanoseconds - 1) / tickNanoseconds)) + 1
  }

  /// Returns the minimum number of bytes that must be transferred within `time`.
  func bytesRequired(within time: Duration) -> Int {
    max(1, Int(time / .seconds(1) * Double(bytesPerSecondMin)))
  }
}

extension TransportLimits {
  /// Larger append bodies are parsed off the event loop, because they can take over a millisecond. Parsing 4 MiB of
  /// records with keys took 50 ms.
  package static let longBodyBytes = 128 << 10
}
