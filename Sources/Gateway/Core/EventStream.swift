// The headers, settings and last event that all streamed responses share.
import NIOCore
import Wire

package struct TailSettings: Sendable {
  package var heartbeatInterval = Duration.seconds(15)
  /// The reconnection delay that is sent in the `retry:` field.
  package var reconnectDelay = Duration.seconds(2)
  /// The reconnection delay after an error or at shutdown.
  package var errorRetryDelay = Duration.seconds(5)
  /// The unsent bytes above which a reader falls back to the log. Must equal the transport's threshold for `onDrain`.
  package var unsentBytesMax = 256 << 10
  /// The bytes of frames that may wait for a round. Above this limit, all readers fall back to the log.
  package var pendingBytesMax = 32 << 20
  /// The bytes of frames after which a round accepts no more commits.
  package var roundBytesMax = 1 << 20
  /// The number of readers served before yielding to the event loop.
  package var sliceReadersMax = 256
  /// The bytes of frames that are buffered for a reader while it joins a tail.
  package var joinBufferBytesMax = 1 << 20
  /// The size of one read from storage. `historyBytesMax` reduces it when there are many readers.
  package var readBytesMax = 1 << 20
  /// How long after `until` records with an earlier timestamp may still be committed.
  package var lateCommitGrace = Duration.seconds(5)

  init() {}

  init(_ configuration: GatewayConfiguration) {
    heartbeatInterval = configuration.heartbeatInterval
    reconnectDelay = configuration.reconnectDelay
    unsentBytesMax = configuration.unsentBytesMax
  }
}

package enum EventStream {
  package static let mediaType = "text/event-stream"
  package static let contentType = "\(mediaType); charset=utf-8"

  /// Writes a problem document. The client reconnects after `retry` and resumes at its last cursor.
  static func writeProblem(
    _ problem: Problem, requestID: String, retry: Duration, into buffer: inout ByteBuffer
  ) {
    buffer.writeStaticString("event: problem\ndata: ")
    problem.write(into: &buffer, requestID: requestID)
    buffer.writeInteger(UInt8(ascii: "\n"))
    SSEText.writeRetry(after: retry, into: &buffer)
    SSEText.endEvent(into: &buffer)
  }
}

extension Headers {
  /// The headers of a live response, which tell proxies not to cache or buffer it.
  package static func live(contentType: String) -> Headers {
    Headers([
      ("content-type", contentType), ("cache-control", "no-cache, no-transform"),
      ("x-accel-buffering", "no"), ("vary", "Accept"),
    ])
  }
}

extension Exchange {
  /// Ends an event stream with a problem event. The client reconnects after `retry`.
  package func finish(_ problem: Problem, retry: Duration) {
    write(
      BodyChunk(bytesHint: 512) { buffer in
        EventStream.writeProblem(problem, requestID: requestID, retry: retry, into: &buffer)
      })
    finish()
  }
}
