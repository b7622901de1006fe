// Tracks the ancestry of forks, which identifies their offsets and keeps the path of a deleted source reserved.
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
    guard let parent else { return }
    let all = parent.branches + [Branch(incarnation: source.incarnation, offset: parent.offset)]
    branches = Array(all.filter { $0.offset < offset }.suffix(Self.ancestorsMax))
  }

  /// The names of the streams that the fork descends from, nearest first.
  fileprivate var lineage: [String] { [source] + ancestors }
}

extension Stream {
  /// Returns the incarnation of the fork that appended the record before `position`, which is this stream or one of its
  /// sources. Returns nil if the record comes from the first stream in the chain, or from a forgotten fork.
  package func forkIncarnation(before position: Offset) -> UInt64? {
    guard let fork = spec.lifecycle.fork else { return nil }
    if position > fork.offset { return incarnation }
    return fork.branches.last { $0.offset < position }?.incarnation
  }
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
