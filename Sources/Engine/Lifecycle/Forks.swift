// Tracks which names have forks, so that the path of a deleted source stays reserved without a catalog entry.
import Storage
import Synchronization
import Wire

extension StreamFork {
  /// The most earlier sources that a fork remembers, which bounds the size of its catalog entry.
  static let ancestorsMax = 32

  package init(of source: Stream, offset: Offset, subOffset: Int) {
    let parent = source.spec.lifecycle.fork
    self.init(
      origin: parent?.origin ?? source.incarnation, source: source.name,
      sourceIncarnation: source.incarnation, offset: offset, subOffset: subOffset)
    ancestors = Array((parent?.lineage ?? []).prefix(Self.ancestorsMax))
  }

  /// The names of the streams that the fork descends from, nearest first.
  fileprivate var lineage: [String] { [source] + ancestors }
}

/// Counts the existing streams that descend from each name. Thread-safe.
final class ForkIndex: Sendable {
  private let counts = Mutex<[String: Int]>([:])

  func replace(_ before: Stream?, with now: Stream?) {
    let (old, new) = (before?.spec.lifecycle.fork, now?.spec.lifecycle.fork)
    guard old != new else { return }
    counts.withLock { counts in
      for name in new?.lineage ?? [] { counts[name, default: 0] += 1 }
      for name in old?.lineage ?? [] {
        counts[name] = counts[name].flatMap { $0 > 1 ? $0 - 1 : nil }
      }
    }
  }

  func contains(_ name: String) -> Bool { counts.withLock { $0[name] != nil } }
}

extension Engine {
  /// Whether an existing stream was forked, directly or indirectly, from a stream with this name.
  package func hasForks(_ name: String) -> Bool { catalog.ledger.forks.contains(name) }
}
