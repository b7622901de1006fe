// Models the table that the query `copy` writes, and checks fresh reads of the views that follow it.

struct TableModel {
  struct FreshRead {
    var view: ModelStatement
    /// The numbers in the view's rows.
    var shown: [Int]
    /// The numbers whose appends were acknowledged before the read was sent.
    var acknowledged: Set<Int>
    /// The highest number that had been sent when the response arrived.
    var highestSent: Int
  }

  var unchecked: [FreshRead] = []
  /// The numbers of each key, in the order of its shard.
  private var versions: [String: [Int]] = [:]

  /// The numbers in the current rows, in ascending order.
  var numbers: [Int] {
    versions.values.compactMap(\.last).filter { !ModelStatement.isDeleteMarker($0) }.sorted()
  }

  mutating func add(_ number: Int, to key: String) { versions[key, default: []].append(number) }

  /// Checks that each read shows, for each key, its last acknowledged version or a later one.
  ///
  /// Call it only when the model has every record, because an unread delete can explain a missing row.
  mutating func checkReads(_ world: World) {
    for read in unchecked {
      for (key, numbers) in versions.sorted(by: { $0.key < $1.key }) {
        guard let last = numbers.lastIndex(where: read.acknowledged.contains) else { continue }
        let allowed = numbers[last...].filter { $0 <= read.highestSent }.map {
          ModelStatement.isDeleteMarker($0) ? [] : [$0]
        }
        let shown = read.shown.filter { ModelStatement.group(of: $0) == key }
        guard !allowed.contains(shown) else { continue }
        world.violate(
          "fresh rows include every append to the start of their chain",
          "\(read.view) shows \(shown) for \(key) instead of one of \(allowed)")
      }
    }
    unchecked = []
  }
}
