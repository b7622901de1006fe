// Decides whether a peer reads its responses fast enough, for a connection or for an HTTP/2 stream.

/// A sender cannot see a client read. It sees the client's buffers fill at once and then reopen in steps, which can be
/// hundreds of kilobytes apart. Each delivered byte therefore extends the deadline by the time that reading it takes at
/// `bytesPerSecondMin`, up to `stallTimeoutsMax` write timeouts from now.
struct SendProgress {
  /// With the default timeout this is five minutes, in which a reader at 10 kB/s empties a buffer of 3 MB.
  static let stallTimeoutsMax: UInt64 = 10

  /// The tick at which waiting output counts as stalled unless more has been delivered.
  private(set) var deadlineTick: UInt64 = 0
  /// The delivered bytes that have already extended the deadline.
  private var creditedBytes = 0
  /// The position of the last byte that was waiting at the previous check.
  private var awaitedBytes = 0

  /// - Parameters:
  ///   - deliveredBytes: the total that the peer has accepted so far.
  ///   - waitingBytes: the output that the peer is holding up now.
  mutating func isStalled(
    deliveredBytes: Int, waitingBytes: Int, now: UInt64, limits: TransportLimits
  ) -> Bool {
    let timeout = limits.ticks(limits.writeStallTime)
    if waitingBytes == 0 || deliveredBytes >= awaitedBytes {
      deadlineTick = max(deadlineTick, now + timeout)
    }
    awaitedBytes = deliveredBytes + waitingBytes
    let bytesPerTick = limits.bytesRequired(within: limits.tick)
    let earnedTicks = max(0, deliveredBytes - creditedBytes) / bytesPerTick
    creditedBytes += earnedTicks * bytesPerTick
    deadlineTick = min(deadlineTick + UInt64(earnedTicks), now + timeout * Self.stallTimeoutsMax)
    return now >= deadlineTick
  }
}
