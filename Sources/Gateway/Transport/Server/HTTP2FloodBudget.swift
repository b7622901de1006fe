// Limits the HTTP/2 frames that cost the server work without carrying a request (CVE-2019-9511 to CVE-2019-9518).
import CNghttp2

/// PING, SETTINGS, PRIORITY, WINDOW_UPDATE, RST_STREAM, unknown frames and empty DATA each cost a point. Requests, data
/// and elapsed time earn points. An ordinary client sends a few such frames per frame of data; a flood sends only them.
struct HTTP2FloodBudget {
  private static let pointsMax = 4000
  private static let pointsAtStart = 2000
  private static let pointsPerTick = 50
  /// A client may return a response's bytes to the stream's and the connection's window in steps of twice this size.
  private static let bytesPerWindowUpdate = 64

  private var points = pointsAtStart
  /// WINDOW_UPDATE frames that the DATA sent so far justifies. They are counted separately from `points`, because a
  /// client with large windows sends them long after the data.
  private var freeWindowUpdates = 0
  private var tick: UInt64

  init(tick: UInt64) { self.tick = tick }

  var isExhausted: Bool { points < 0 }

  mutating func received(type: UInt8, bytes: Int, endsStream: Bool, tick now: UInt64) {
    if now != tick {
      earn(Int(min(now - tick, 100)) * Self.pointsPerTick)
      tick = now
    }
    switch nghttp2_frame_type(UInt32(type)) {
    case NGHTTP2_HEADERS: earn(2)
    case NGHTTP2_DATA:
      if bytes > 0 || endsStream { earn(2) } else { spend(1) }
    case NGHTTP2_WINDOW_UPDATE where freeWindowUpdates > 0: freeWindowUpdates -= 1
    default: spend(1)
    }
  }

  mutating func sentData(bytes: Int) {
    earn(3)
    freeWindowUpdates += bytes / Self.bytesPerWindowUpdate
  }

  mutating func spend(_ count: Int) { points -= count }

  private mutating func earn(_ count: Int) {
    // An exhausted budget stays exhausted, so that the session notices it.
    if points >= 0 { points = min(points + count, Self.pointsMax) }
  }
}
