// Handles HEAD in the Durable Streams protocol.
import GatewayCore
import Wire

package enum DurableMetadata {
  /// Does not restart the stream's idle TTL.
  package static func describe(_ request: Request) throws(Problem) {
    let stream = try request.durableStream()
    request.refresh(stream) { $0.respondHead(200, headers(of: stream)) }
  }

  /// The stream's settings and its tail, which the caller must have refreshed.
  package static func headers(of stream: Stream) -> Headers {
    let (shard, lifecycle) = (stream.shards[0], stream.spec.lifecycle)
    let finalTail = shard.finalTail
    var headers = Headers([
      ("content-type", stream.fullContentType), ("cache-control", "no-store"),
      (DurableHeader.nextOffset, stream.durableOffset(finalTail ?? shard.tail)),
    ])
    if finalTail != nil { headers.fields.append((DurableHeader.closed, "true")) }
    if let ttl = lifecycle.idleTTL {
      headers.fields.append((DurableHeader.ttl, String((ttl.milliseconds + 999) / 1000)))
    }
    if let time = lifecycle.expiresAt {
      headers.fields.append((DurableHeader.expiresAt, RFC3339.text(time)))
    }
    return headers
  }
}
