// A sorted list of names with pagination by prefix.
import Wire

/// The names are kept in runs, so that an insertion or removal moves the elements of only one run.
///
/// Invariant: no run is empty or longer than `runMax`, and their concatenation is sorted.
struct NameList: Sendable {
  private static let runMax = 512
  private var runs: [[String]] = []

  init() {}
  init(_ names: some Sequence<String>) {
    let sorted = names.sorted()
    runs = stride(from: 0, to: sorted.count, by: Self.runMax).map {
      Array(sorted[$0...].prefix(Self.runMax))
    }
  }

  var isEmpty: Bool { runs.isEmpty }

  /// Returns the position of the first name for which `isBefore` is false, or the end of the last run.
  private func position(_ isBefore: (String) -> Bool) -> (run: Int, index: Int) {
    let run = min(runs.partitionPoint { isBefore($0[$0.count - 1]) }, runs.count - 1)
    return (run, runs[run].partitionPoint(isBefore))
  }

  mutating func insert(_ name: String) {
    guard !isEmpty else { return runs.append([name]) }
    let (run, index) = position { $0 < name }
    guard index == runs[run].count || runs[run][index] != name else { return }
    runs[run].insert(name, at: index)
    guard runs[run].count > Self.runMax else { return }
    let half = Self.runMax / 2
    runs.replaceSubrange(run...run, with: [Array(runs[run][..<half]), Array(runs[run][half...])])
  }

  mutating func remove(_ name: String) {
    guard !isEmpty else { return }
    let (run, index) = position { $0 < name }
    guard index < runs[run].count, runs[run][index] == name else { return }
    runs[run].remove(at: index)
    if runs[run].isEmpty { runs.remove(at: run) }
  }

  /// Returns up to `limit` names that start with `prefix` and sort after `after`.
  func page(prefix: String, after: String?, limit: Int) -> [String] {
    guard !isEmpty else { return [] }
    let (first, index) = position { name in name < prefix || after.map { name <= $0 } ?? false }
    var page: [String] = []
    for run in first..<runs.count {
      for name in runs[run][(run == first ? index : 0)...] {
        guard page.count < limit, name.hasPrefix(prefix) else { return page }
        page.append(name)
      }
    }
    return page
  }
}
