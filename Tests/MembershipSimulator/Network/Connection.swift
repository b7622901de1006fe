// The kernel state of a simulated TCP connection.
import Membership
import NIOCore

final class Connection {
  /// Retransmission starts after 200 ms and backs off exponentially.
  static let resendFirst: Int64 = 200_000_000
  static let resendMax: Int64 = 5_000_000_000
  /// The connection times out after this long without progress. Linux's default is about 15 minutes.
  static let maxWait: Int64 = 30_000_000_000
  /// Matches the real driver's connect timeout.
  static let connectTimeout: Int64 = 1_000_000_000

  enum Item {
    case frame(ByteBuffer)
    case end(StreamEnd)
  }

  struct End {
    var process: Process
    var stream: StreamID
    var isOpen = true
  }

  /// The undelivered data in one direction.
  struct Direction {
    var items: [Item] = []
    /// The number of leading `items` that were delivered.
    var done = 0
    /// Whether delivery of the first item is scheduled.
    var isArmed = false
    /// When delivery of the first item first failed.
    var stuckSince: Int64?
    var resendAfter = Connection.resendFirst

    var first: Item? { done < items.count ? items[done] : nil }

    mutating func removeFirst() {
      done += 1
      if done == items.count {
        items.removeAll(keepingCapacity: true)
        done = 0
      }
      stuckSince = nil
      resendAfter = Connection.resendFirst
    }

    mutating func removeAll() {
      items = []
      done = 0
    }
  }

  let hosts: (opener: Int, acceptor: Int)
  /// The opener's end, followed by the acceptor's once the connection is accepted.
  var ends: [End]
  /// Indexed by the sending side.
  var lines = [Direction(), Direction()]
  var isEstablished = false

  init(opener: Process, stream: StreamID, to host: Int) {
    hosts = (opener.host, host)
    ends = [End(process: opener, stream: stream)]
  }

  func host(of side: Int) -> Int { side == 0 ? hosts.opener : hosts.acceptor }
}
