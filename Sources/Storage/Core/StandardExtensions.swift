// Small additions to general types that the stores and the Engine share.

import Synchronization
import Wire

extension Timestamp {
  package func earlier(by duration: Duration) -> Timestamp {
    let (time, overflow) = milliseconds.subtractingReportingOverflow(duration.milliseconds)
    return Timestamp(milliseconds: overflow ? .min : time)
  }
}

extension RandomAccessCollection where Index == Int {
  /// Binary search for the first element that satisfies the predicate, or `endIndex`. Such elements must come last.
  @inlinable
  package func partitionIndex(where predicate: (Element) -> Bool) -> Int {
    var (low, high) = (startIndex, endIndex)
    while low < high {
      let middle = (low + high) / 2
      if predicate(self[middle]) { high = middle } else { low = middle + 1 }
    }
    return low
  }

  /// Returns the first index at which `before` is false. All elements for which it is true must come first.
  @inlinable
  package func partitionPoint(_ before: (Element) -> Bool) -> Int { partitionIndex { !before($0) } }
}

extension Atomic<Int> {
  package func add(_ count: Int) { wrappingAdd(count, ordering: .relaxed) }
}

extension Dictionary {
  /// Frees the storage of a large dictionary that is almost empty. Removing elements never does that.
  @inlinable
  package mutating func shrinkIfSparse() {
    guard capacity > 1024, count < capacity / 16 else { return }
    self = Dictionary(uniqueKeysWithValues: lazy.map { ($0.key, $0.value) })
  }
}
