// Remembers the streams whose `stored_bytes` limit has recently rejected an append on this node.
import Synchronization
import Wire

package final class QuotaRejections: Sendable {
  package struct Entry: Sendable {
    package let incarnation: UInt64
    package let first: Timestamp
    let last: Timestamp
    /// The size of the last rejected append.
    package let bytes: Int
  }

  /// Equals the number of problems that can be listed.
  private static let streamsMax = 1000
  /// A longer interval between two rejections separates two incidents.
  private static let lifetime = Duration.seconds(600)
  private let entries = Mutex<[String: Entry]>([:])

  func add(_ bytes: Int, in stream: Stream, at now: Timestamp) {
    entries.withLock { entries in
      var first = now
      if let known = entries[stream.name] {
        if known.incarnation == stream.incarnation, now - known.last < Self.lifetime {
          first = known.first
        }
      } else if entries.count >= Self.streamsMax {
        return
      }
      entries[stream.name] = Entry(
        incarnation: stream.incarnation, first: first, last: now, bytes: bytes)
    }
  }

  /// Removes the expired entries, and returns the others by stream name.
  @discardableResult
  package func expire(at now: Timestamp) -> [String: Entry] {
    entries.withLock { entries in
      entries = entries.filter { now - $0.value.last < Self.lifetime }
      return entries
    }
  }
}
