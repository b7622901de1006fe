// The record headers with which a webhook stores its endpoint's state and its attempts in the subscription's journal.
//
// See docs/dev/formats.md.
import Wire

/// Attempts that the webhook runner has encoded.
package struct AttemptBatch: Sendable {
  /// The name of the record header that contains `text`.
  package static let header = "attempts"
  package var text: String
  /// The serial number of the newest attempt. Serial numbers increase along the journal.
  package var lastSerial: UInt64

  package init(text: String, lastSerial: UInt64) {
    self.text = text
    self.lastSerial = lastSerial
  }
}

/// The records from one snapshot to the next. The journal is trimmed in whole segments, so that it always starts with a
/// snapshot.
package struct JournalSegment: Sendable, Equatable {
  package var offsets: Range<Offset>
  /// All attempts in the segment have a higher serial number.
  package var serialBefore: UInt64
  /// All attempts in the segment were stored by this time.
  package var endedAt: Timestamp
  var bytes: Int
}

/// The limits of one webhook's attempt history.
package enum AttemptRetention {
  package static let age = Duration.seconds(7 * 86_400)
  package static let bytes = 16 << 20
  static let segmentsMax = 128
  /// A segment with attempts is closed after this time, so that a slow webhook's attempts expire too.
  static let segmentAge = Duration.seconds(86_400)
}

/// The result of applying the headers of a journal's records in order.
///
/// Invariant: `closed` is contiguous and ends at `base`.
struct JournalNotes: Sendable {
  typealias Headers = [(name: String, value: String)]

  /// The endpoint's state, which only the webhook runner interprets.
  private(set) var endpoint: String?
  private(set) var lastSerial: UInt64 = 0
  /// The segments before the last snapshot that are kept for their attempts, oldest first.
  private(set) var closed: [JournalSegment] = []
  /// The offset of the last snapshot, or 0 if there is none.
  private(set) var base = Offset.zero
  private var serialAtBase: UInt64 = 0
  private var bytesSinceBase = 0
  /// When the first attempt after `base` was stored.
  private var firstAttemptAt: Timestamp?

  /// Returns all segments, oldest first. `earliest` may be ahead of them if a trim of the journal did not keep them.
  func segments(in offsets: Range<Offset>, now: Timestamp) -> [JournalSegment] {
    (closed + [openSegment(to: offsets.upperBound, now: now)]).filter {
      $0.offsets.upperBound > offsets.lowerBound
    }
  }

  private func openSegment(to end: Offset, now: Timestamp) -> JournalSegment {
    JournalSegment(
      offsets: base..<max(base, end), serialBefore: serialAtBase, endedAt: now,
      bytes: bytesSinceBase)
  }

  /// Whether a snapshot is needed so that old attempts can be trimmed.
  func hasExpiredParts(now: Timestamp) -> Bool {
    firstAttemptAt.map { now - $0 > AttemptRetention.segmentAge } ?? false
      || closed.first.map { now - $0.endedAt > AttemptRetention.age } ?? false
  }

  // MARK: Writing

  mutating func count(bytes: Int) { bytesSinceBase += bytes }

  /// Returns the headers of a record that stores `endpoint` and `attempts`.
  mutating func add(endpoint: String, attempts: AttemptBatch?, now: Timestamp) -> Headers {
    self.endpoint = endpoint
    guard let attempts else { return [("endpoint", endpoint)] }
    lastSerial = max(lastSerial, attempts.lastSerial)
    firstAttemptAt = firstAttemptAt ?? now
    return [
      ("endpoint", endpoint), ("serial", String(lastSerial)), (AttemptBatch.header, attempts.text),
    ]
  }

  /// Starts a segment with the snapshot at `offset`, and returns the headers of the snapshot's last record.
  /// - Parameter steadyNow: The time that ages are measured against.
  mutating func startSegment(
    at offset: Offset, isWebhook: Bool, now: Timestamp, steadyNow: Timestamp
  ) -> Headers {
    if !isWebhook { (endpoint, closed) = (nil, []) }
    if isWebhook, lastSerial > serialAtBase || !closed.isEmpty {
      closed.append(openSegment(to: offset, now: now))
    }
    var bytes = closed.reduce(0) { $0 + $1.bytes }
    while let first = closed.first,
      bytes > AttemptRetention.bytes || steadyNow - first.endedAt > AttemptRetention.age
        || first.serialBefore == lastSerial
    {
      bytes -= closed.removeFirst().bytes
    }
    if closed.count > AttemptRetention.segmentsMax { mergeSmallestSegments() }
    (base, serialAtBase, bytesSinceBase, firstAttemptAt) = (offset, lastSerial, 0, nil)
    guard let endpoint else { return [] }
    let segments = closed.map {
      "\($0.offsets.lowerBound),\($0.serialBefore),\($0.endedAt.milliseconds),\($0.bytes)"
    }
    return [
      ("endpoint", endpoint), ("serial", String(lastSerial)),
      ("segments", segments.joined(separator: " ")),
    ]
  }

  /// Makes the next snapshot trim all attempts, so that they can be added again.
  mutating func forgetAttempts() { (closed, lastSerial, serialAtBase) = ([], 0, 0) }

  /// Frequent seeks create many small segments, which must not evict attempts.
  private mutating func mergeSmallestSegments() {
    func size(_ index: Int) -> Int { closed[index - 1].bytes + closed[index].bytes }
    guard let index = closed.indices.dropFirst().min(by: { size($0) < size($1) }) else { return }
    let later = closed.remove(at: index)
    closed[index - 1].offsets = closed[index - 1].offsets.lowerBound..<later.offsets.upperBound
    closed[index - 1].endedAt = later.endedAt
    closed[index - 1].bytes += later.bytes
  }

  // MARK: Reading

  /// - Parameter snapshotStart: The offset of the snapshot that this record completes, if it completes one.
  mutating func read(_ record: RecordView, bytes: Int, snapshotStart: Offset?) {
    if let snapshotStart {
      self = JournalNotes()
      base = snapshotStart
    }
    bytesSinceBase += bytes
    record.forEachHeader { name, value in
      var text: String { String(decoding: value, as: UTF8.self) }
      switch String(decoding: name, as: UTF8.self) {
      case "endpoint": endpoint = text
      case "serial": lastSerial = UInt64(text).map { min($0, 1 << 62) } ?? lastSerial
      case "segments" where snapshotStart != nil: closed = Self.segments(text, endingAt: base)
      case AttemptBatch.header: firstAttemptAt = firstAttemptAt ?? record.timestamp
      default: break
      }
    }
    if snapshotStart != nil { serialAtBase = lastSerial }
  }

  private static func segments(_ text: String, endingAt base: Offset) -> [JournalSegment] {
    var segments: [JournalSegment] = []
    var end = base
    for entry in text.split(separator: " ").reversed() {
      let numbers = entry.split(separator: ",").compactMap { UInt64($0) }
      guard numbers.count == 4, numbers.allSatisfy({ $0 < 1 << 52 }), numbers[0] < end.rawValue
      else { break }
      segments.append(
        JournalSegment(
          offsets: Offset(numbers[0])..<end, serialBefore: numbers[1],
          endedAt: Timestamp(milliseconds: Int64(numbers[2])), bytes: Int(numbers[3])))
      end = Offset(numbers[0])
    }
    return segments.reversed()
  }

  /// The header that gives the offset of a complete earlier snapshot, so that recovery can skip the history before it.
  static let baseHeader = "base"

  static func base(of record: RecordView) -> Offset? {
    var base: Offset?
    record.forEachHeader { name, value in
      guard name.elementsEqual(baseHeader.utf8) else { return }
      base = UInt64(String(decoding: value, as: UTF8.self)).map { Offset($0) }
    }
    return base
  }
}
