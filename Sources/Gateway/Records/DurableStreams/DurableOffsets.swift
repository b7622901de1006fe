// Converts between record offsets and the protocol's offsets, and computes the cursors that caches use as keys.
import EngineCore
import Wire

/// An offset as clients see it: `ORIGIN_POSITION`, each in 16 lower-case hexadecimal digits, so that offsets sort.
/// After a record that was appended to a fork, `_BRANCH` follows. After one that was appended since a restart,
/// `-START` follows.
package struct DurableOffset: Equatable {
  /// The incarnation of the stream, or of the first stream in its chain of forks. After a restore, positions beyond the
  /// restored tail have the ID of the restore instead, which is greater.
  let origin: UInt64
  /// The offset of the next record.
  package let position: Offset
  /// The incarnation of the fork that appended the previous record. The forks of a stream share their origin, but have
  /// different records at the same position.
  let branch: UInt64?
  /// See `StartHistory.id(for:)`.
  private let start: UInt64

  private static let digits = 16

  init(_ position: Offset, in stream: Stream) {
    self.position = position
    branch = stream.forkIncarnation(before: position)
    let starts = stream.starts
    start = starts.isEmpty ? 0 : starts.id(for: Cursor(incarnation: 0, place: .shard(0, position)))
    origin =
      stream.restores.isEmpty
      ? stream.origin
      : stream.restores.cursor(incarnation: stream.origin, place: .allShards([position]))
        .incarnation
  }

  package init?(_ text: some StringProtocol) {
    let halves = text.split(separator: "-", maxSplits: 1, omittingEmptySubsequences: false)
    guard let start = halves.count == 1 ? 0 : UInt64(halves[1], radix: 16) else { return nil }
    self.start = start
    let parts = halves[0].split(separator: "_", omittingEmptySubsequences: false)
    let isDigit = { (byte: UInt8) in "0123456789abcdef".utf8.contains(byte) }
    guard parts.count == 2 || parts.count == 3,
      parts.allSatisfy({ $0.utf8.count == Self.digits && $0.utf8.allSatisfy(isDigit) }),
      let origin = UInt64(parts[0], radix: 16), let position = UInt64(parts[1], radix: 16)
    else { return nil }
    (self.origin, self.position) = (origin, Offset(position))
    branch = parts.count == 3 ? UInt64(parts[2], radix: 16) : nil
  }

  /// Every append response contains this text, so it is built with one allocation.
  var text: String {
    let partCount = 2 + (branch == nil ? 0 : 1) + (start == 0 ? 0 : 1)
    let length = partCount * (Self.digits + 1) - 1
    return String(unsafeUninitializedCapacity: length) { target in
      func put(_ number: UInt64, at start: Int) {
        for index in 0..<Self.digits {
          let nibble = UInt8(truncatingIfNeeded: number >> (60 - 4 * index)) & 15
          target[start + index] = nibble + (nibble < 10 ? 48 : 87)
        }
      }
      put(origin, at: 0)
      target[Self.digits] = UInt8(ascii: "_")
      put(position.rawValue, at: Self.digits + 1)
      if let branch {
        target[2 * Self.digits + 1] = UInt8(ascii: "_")
        put(branch, at: 2 * Self.digits + 2)
      }
      if start != 0 {
        target[length - Self.digits - 1] = UInt8(ascii: "-")
        put(start, at: length - Self.digits)
      }
      return length
    }
  }

  /// All zeros mean the beginning of any stream.
  package var isBeginning: Bool { origin == 0 && position == .zero && branch == nil }

  /// Whether `stream` can have issued this offset, for records that it still has or has trimmed.
  package func belongs(to stream: Stream) -> Bool {
    let cursor = Cursor(incarnation: origin, place: .allShards([position]), isEnded: false)
    return stream.restores.validity(of: cursor, incarnation: stream.origin) == .valid
      && stream.starts.tails(lostBy: cursor, afterStart: start) == nil
      && branch == stream.forkIncarnation(before: position)
  }
}

extension Stream {
  /// The incarnation that the stream's offsets carry. A fork shares it with its source.
  var origin: UInt64 { spec.lifecycle.fork?.origin ?? incarnation }

  func durableOffset(_ position: Offset) -> String { DurableOffset(position, in: self).text }
}

/// The number that live reads return and clients repeat in their next URL, so that a cache never replays a response.
enum DurableCursor {
  /// The protocol counts intervals of 20 seconds since 2024-10-09T00:00:00Z.
  private static let epochMilliseconds: Int64 = 1_728_432_000_000
  private static let intervalMilliseconds: Int64 = 20_000
  /// One hour.
  private static let jitterMax = 180

  static func current(at now: Timestamp) -> Int {
    Int(max(0, now.milliseconds - epochMilliseconds) / intervalMilliseconds)
  }

  /// Returns the lowest cursor that an event stream may carry, or 0 if the clock is ahead of the client. Readers with
  /// the same result share their encoded events, so it is rounded up instead of being random.
  static func minimum(after text: String?, at now: Timestamp) -> Int {
    ahead(text, at: now).map { ($0 / jitterMax + 1) * jitterMax } ?? 0
  }

  /// Returns the client's cursor unless the clock has passed it.
  private static func ahead(_ text: String?, at now: Timestamp) -> Int? {
    text.flatMap { Int(decimal: $0) }.flatMap {
      $0 >= current(at: now) && $0 < .max - jitterMax ? $0 : nil
    }
  }

  /// Returns a cursor that is greater than the client's. Text that is not a cursor is ignored.
  static func next(after text: String?, at now: Timestamp) -> Int {
    guard let given = ahead(text, at: now) else { return current(at: now) }
    // The jitter only has to differ between requests, so the clock supplies it.
    return given + 1 + Int(now.milliseconds.magnitude % UInt64(jitterMax))
  }
}
