// The transport's counters. Each event loop counts in plain integers, which are summed on demand.

package struct TransportCounters: Sendable, Equatable {
  package var connectionsOpen = 0
  package var connectionsTotal = 0
  /// Connections rejected because `connectionsMax` was reached.
  package var connectionsRefused = 0
  package var requestsHTTP1 = 0
  package var requestsHTTP2 = 0
  package var bytesIn = 0
  package var bytesOut = 0
  /// Requests rejected by the transport itself.
  package var requestsRefused = 0
  /// HTTP/2 streams that the peer reset.
  package var streamsReset = 0
  /// Connections that ended with outstanding requests, because of an error, a timeout or flooding.
  package var connectionsBroken = 0
  package var tlsHandshakesFailed = 0
  /// Bytes of request bodies that are being received or are waiting for a response.
  package var heldBodyBytes = 0
  /// Bytes of large responses that peers have not read.
  package var heldAnswerBytes = 0

  package init() {}

  package static func += (sum: inout Self, other: Self) {
    sum.connectionsOpen += other.connectionsOpen
    sum.connectionsTotal += other.connectionsTotal
    sum.connectionsRefused += other.connectionsRefused
    sum.requestsHTTP1 += other.requestsHTTP1
    sum.requestsHTTP2 += other.requestsHTTP2
    sum.bytesIn += other.bytesIn
    sum.bytesOut += other.bytesOut
    sum.requestsRefused += other.requestsRefused
    sum.streamsReset += other.streamsReset
    sum.connectionsBroken += other.connectionsBroken
    sum.tlsHandshakesFailed += other.tlsHandshakesFailed
    sum.heldBodyBytes += other.heldBodyBytes
    sum.heldAnswerBytes += other.heldAnswerBytes
  }
}
