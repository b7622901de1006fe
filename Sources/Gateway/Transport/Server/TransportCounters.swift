// The transport's counters. Each event loop counts in plain integers, which are summed on demand.

public struct TransportCounters: Sendable, Equatable {
  public var connectionsOpen = 0
  public var connectionsTotal = 0
  /// Connections rejected because `connectionsMax` was reached.
  public var connectionsRefused = 0
  public var requestsHTTP1 = 0
  public var requestsHTTP2 = 0
  public var bytesIn = 0
  public var bytesOut = 0
  /// Requests rejected by the transport itself.
  public var requestsRefused = 0
  /// HTTP/2 streams that the peer reset.
  public var streamsReset = 0
  /// Connections that ended with outstanding requests, because of an error, a timeout or flooding.
  public var connectionsBroken = 0
  public var tlsHandshakesFailed = 0
  /// Bytes of request bodies that are being received or are waiting for a response.
  public var heldBodyBytes = 0
  /// Bytes of large responses that peers have not read.
  public var heldAnswerBytes = 0

  public init() {}

  public static func += (sum: inout Self, other: Self) {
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
