// Lists the resources that a token may see without scanning the others.
import Wire

extension Scopes {
  /// Returns up to `limit` items in name order for which these scopes grant one of `rights`.
  ///
  /// The cost is one index lookup per scope plus the items returned, regardless of how many other items exist.
  /// - Parameter page: Returns up to `limit` items in name order that start with `prefix` and sort after `after`.
  package func visible<Item>(
    _ rights: Rights, prefix: String, after: String?, limit: Int, name: (Item) -> String,
    page: (_ prefix: String, _ after: String?, _ limit: Int) -> [Item]
  ) -> [Item] {
    let (prefixes, exactNames) = names(rights)
    // The ranges do not overlap, so visiting them in order yields the items in order.
    let ranges =
      prefixes.map { (start: $0, isExact: false) } + exactNames.map { (start: $0, isExact: true) }
    var found: [Item] = []
    for (start, isExact) in ranges.ordered(by: { $0.start < $1.start }) where found.count < limit {
      if isExact {
        guard start.hasPrefix(prefix) else { continue }
        found += page(start, after, 1).filter { name($0) == start }
      } else if start.hasPrefix(prefix) || prefix.hasPrefix(start) {
        // Fetch extra items, because a wildcard does not cover the system streams.
        let remaining = limit - found.count
        let items = page(
          start.hasPrefix(prefix) ? start : prefix, after,
          remaining + ResourceName.systemStreams.count)
        found += items.filter { allow(rights, on: name($0)) }.prefix(remaining)
      }
    }
    return found
  }
}
