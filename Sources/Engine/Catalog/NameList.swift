// A sorted list of names with pagination by prefix.
import Storage
import Wire

struct NameList: Sendable {
  private(set) var names: [String] = []

  init() {}
  init(_ names: some Sequence<String>) { self.names = names.sorted() }

  var isEmpty: Bool { names.isEmpty }

  mutating func insert(_ name: String) {
    let index = names.partitionPoint { $0 < name }
    guard index == names.count || names[index] != name else { return }
    names.insert(name, at: index)
  }

  mutating func remove(_ name: String) {
    let index = names.partitionPoint { $0 < name }
    guard index < names.count, names[index] == name else { return }
    names.remove(at: index)
  }

  /// Returns up to `limit` names that start with `prefix` and sort after `after`.
  func page(prefix: String, after: String?, limit: Int) -> ArraySlice<String> {
    let first = names.partitionPoint { name in
      name < prefix || after.map { name <= $0 } ?? false
    }
    var end = first
    while end < names.count, end - first < limit, names[end].hasPrefix(prefix) { end += 1 }
    return names[first..<end]
  }
}

extension Array {
  /// Returns the first index at which `before` is false. All elements for which it is true must come first.
  func partitionPoint(_ before: (Element) -> Bool) -> Int {
    var low = 0
    var high = count
    while low < high {
      let middle = (low + high) / 2
      if before(self[middle]) { low = middle + 1 } else { high = middle }
    }
    return low
  }
}
