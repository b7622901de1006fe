// The corruption that readers have found in a running store, for the server's log, /metrics and /readyz.
import StorageCore
import Synchronization
import Wire

/// A location where stored data is missing or does not match its checksum.
package struct Corruption: Sendable, Equatable, CustomStringConvertible {
  /// Relative to the data directory.
  package var file: String
  package var position: Int
  package var reason: String
  /// The affected shard; nil if the file is not specific to one.
  package var shard: ShardID?
  /// A record of `shard` that cannot be read. The corruption no longer matters once that record is trimmed.
  package var offset = Offset.zero

  package init(
    file: String, position: Int, reason: String, shard: ShardID? = nil, offset: Offset = Offset.zero
  ) {
    self.file = file
    self.position = position
    self.reason = reason
    self.shard = shard
    self.offset = offset
  }

  package var error: LogError { .damaged(file: file, position: position, reason) }
  package var description: String { error.reason }
}

/// Remembers each corrupt location until its data is gone. Safe to use from any thread.
///
/// Invariants: `known` has at most `knownMax` entries, oldest first, and no two have the same file and position.
package final class CorruptionLog: Sendable {
  private struct State {
    var known: [Corruption] = []
    var detections = 0
    var observer: @Sendable (Corruption) -> Void = { _ in }
  }

  /// Further locations are only counted, so that a failing disk cannot flood the log.
  private static let knownMax = 256
  private static let warningsMax = 5
  private let state = Mutex(State())

  /// Sets the function that is called once for each new location, on any thread.
  package func observe(_ observer: @escaping @Sendable (Corruption) -> Void) {
    state.withLock { $0.observer = observer }
  }

  func record(_ found: Corruption) {
    let observer = state.withLock { state -> (@Sendable (Corruption) -> Void)? in
      state.detections += 1
      let index = state.known.firstIndex { $0.file == found.file && $0.position == found.position }
      if let index {
        state.known[index].offset = max(state.known[index].offset, found.offset)
        return nil
      }
      guard state.known.count < Self.knownMax else { return nil }
      state.known.append(found)
      return state.observer
    }
    observer?(found)
  }

  func forget(where isGone: (Corruption) -> Bool) {
    state.withLock { $0.known.removeAll(where: isGone) }
  }

  /// The newest locations.
  var warnings: [String] {
    let known = state.withLock { $0.known }
    let others = known.count - Self.warningsMax
    return known.suffix(Self.warningsMax).reversed().map { "\($0). Run millrace verify." }
      + (others > 0 ? ["Stored data is corrupt in \(others) more locations."] : [])
  }

  var metrics: [MetricSample] {
    let (detections, locations) = state.withLock { ($0.detections, $0.known.count) }
    return [
      MetricSample(
        "millrace_store_corruption_detected_total", .counter,
        "Times that a read or a backup found corrupt data.", value: Double(detections)),
      MetricSample(
        "millrace_store_corrupt_locations", .gauge,
        "Known corrupt locations whose records have not been trimmed or deleted.",
        value: Double(locations)),
    ]
  }
}
