// A sort that adds almost nothing to the build time of an optimized module.

extension Sequence {
  /// Returns the same as `sorted(by:)`, of which the optimizer compiles a copy for every call, in about half a second.
  /// All calls of this method share one sort, which is up to ten times slower. Keep `sorted` for large collections, and
  /// for work that is done for each record.
  @inlinable
  package func ordered(by precedes: (Element, Element) -> Bool) -> [Element] {
    let elements = SharedSort.collect(self)
    return SharedSort.arrange(elements) { precedes(elements[$0], elements[$1]) }
  }

  @inlinable
  package func ordered() -> [Element] where Element: Comparable { ordered(by: <) }
}

@usableFromInline
enum SharedSort {
  @usableFromInline @inline(never) @_semantics("optimize.sil.specialize.generic.never")
  static func collect<Elements: Sequence>(_ elements: Elements) -> [Elements.Element] {
    Array(elements)
  }

  /// - Parameter precedes: compares the elements at two indices.
  @usableFromInline @inline(never) @_semantics("optimize.sil.specialize.generic.never")
  static func arrange<Element>(_ elements: [Element], by precedes: (Int, Int) -> Bool) -> [Element]
  {
    elements.count < 2 ? elements : sort(elements.indices, by: precedes).map { elements[$0] }
  }

  @usableFromInline @inline(never)
  static func sort(_ indices: Range<Int>, by precedes: (Int, Int) -> Bool) -> [Int] {
    indices.sorted(by: precedes)
  }
}
