// Orders the versions of a source's rows by their cursor field, and recognizes those that a stream already has.
import NIOCore
import Wire

/// A record's place among the versions of its row.
struct RecordVersion {
  private enum Scale { case unordered, number, time }

  private var rank = 0.0
  fileprivate let valueHash: UInt64
  private var scale = Scale.unordered

  /// Returns nil if the record has no cursor. Only numbers and ISO 8601 times have a known order. A guess about other
  /// text could discard a newer version.
  init?(_ value: UnsafeRawBufferPointer, cursor: JSONPointer) {
    guard let range = JSONScanner.locate(cursor, in: value),
      !value[range].elementsEqual("null".utf8)
    else { return nil }
    valueHash = KeyHash.xxh64(value)
    let field = UnsafeRawBufferPointer(rebasing: value[range])
    let text = field.asText ?? String(decoding: field, as: UTF8.self)
    if let milliseconds = Self.milliseconds(of: text) {
      (rank, scale) = (milliseconds, .time)
    } else if text.utf8.allSatisfy({ "0123456789.-".utf8.contains($0) }) || field.asText == nil,
      let number = Double(text)
    {
      (rank, scale) = (number, .number)
    }
  }

  /// Also accepts a date, a space before the time, and a time without a zone.
  private static func milliseconds(of text: String) -> Double? {
    let full = text.utf8.count == 10 ? text + "T00:00:00" : text.replacing(" ", with: "T")
    guard let time = RFC3339.parse(full) ?? RFC3339.parse(full + "Z") ?? RFC3339.parse(full + ":00")
    else { return nil }
    let finer = full.drop { $0 != "." }.dropFirst().prefix(while: \.isNumber).dropFirst(3)
    return Double(time.milliseconds) + (Double("0.\(finer)0") ?? 0)
  }

  func isOlder(than other: RecordVersion) -> Bool {
    scale != .unordered && scale == other.scale && rank < other.rank
  }

  /// Whether appending this version after `latest` would only repeat it, or replace it with an older one.
  func isSuperseded(by latest: RecordVersion) -> Bool {
    valueHash == latest.valueHash || isOlder(than: latest)
  }

  /// Returns the order in which to append records so that each row's versions ascend. A record moves only to the place
  /// of another version of its row, and equal cursors keep their order.
  static func order(of records: [(row: UInt64, version: RecordVersion?)]) -> [Int] {
    var order = Array(records.indices)
    for places in Dictionary(grouping: records.indices, by: { records[$0].row }).values {
      let versions = places.compactMap { records[$0].version }
      guard places.count > 1, versions.count == places.count,
        versions.allSatisfy({ $0.scale == versions[0].scale })
      else { continue }
      let ascending = versions.indices.sorted { (versions[$0].rank, $0) < (versions[$1].rank, $1) }
      for (place, index) in zip(places, ascending) { order[place] = places[index] }
    }
    return order
  }
}

/// The latest version that a source has appended for each of its most recent rows. Confined to one executor.
///
/// It is derived from the streams, and can include records that are not durable yet. It is therefore reused only after
/// a run that has completed.
package final class RecentVersions {
  /// At least this many rows are remembered, and at most twice as many.
  static let rowsMin = 500_000

  private var current: [UInt64: RecordVersion] = [:]
  private var previous: [UInt64: RecordVersion] = [:]

  package init() {}

  static func row(_ key: UnsafeRawBufferPointer, route: Int) -> UInt64 {
    KeyHash.xxh64(key, seed: UInt64(route))
  }

  /// Like `admit`, this keeps the row among the recent ones.
  func isLatest(_ version: RecordVersion?, of row: UInt64) -> Bool {
    guard let latest = current[row] ?? previous[row], version?.valueHash == latest.valueHash else {
      return false
    }
    set(latest, of: row)
    return true
  }

  /// Returns whether the record must be appended, in which case it becomes the latest version.
  func admit(_ version: RecordVersion?, of row: UInt64) -> Bool {
    guard let latest = current[row] ?? previous[row], version?.isSuperseded(by: latest) == true
    else {
      set(version, of: row)
      return true
    }
    set(latest, of: row)
    return false
  }

  func set(_ version: RecordVersion?, of row: UInt64) {
    if current.count >= Self.rowsMin { previous = exchange(&current, with: [:]) }
    (current[row], previous[row]) = (version, nil)
  }
}
