// Checks that the rows which are read from a view equal the sum of its changes.
import IO
import NIOCore
import Wire

typealias ModelRows = [String: [Int]]

extension ModelRows {
  init(_ page: ViewRows) {
    self.init(
      uniqueKeysWithValues: page.rows.map {
        (String(buffer: $0.key ?? ByteBuffer()), [Int](document: $0.value) ?? [])
      })
  }

  /// A description that is the same in every run.
  var text: String { "\(map { "\($0)=\($1)" }.sorted())" }
}

struct ViewHistory {
  /// The result of the last fresh read.
  var freshRows: ModelRows?
  /// The rows that the changes add up to, after each number of changes.
  private var versions: [ModelRows] = [[:]]
  /// Rows that were read before their changes were.
  private var unchecked: [ViewRows] = []

  /// The sum of the changes that have been read.
  var rows: ModelRows { versions[versions.count - 1] }

  func hasSettled(at expected: ModelRows) -> Bool {
    unchecked.isEmpty && rows == expected && freshRows == expected
  }

  mutating func change(_ key: String, to row: [Int]?, _ world: World) {
    var next = rows
    next[key] = row
    versions.append(next)
    check(world)
  }

  mutating func read(_ page: ViewRows, _ world: World) {
    unchecked.append(page)
    check(world)
  }

  private mutating func check(_ world: World) {
    unchecked.removeAll { [versions] page in
      guard page.offsets[0].rawValue < versions.count else { return false }
      let rows = ModelRows(page)
      if versions[Int(page.offsets[0].rawValue)] != rows {
        world.violate("a view's changes add up to its rows", "at \(page.offsets[0]): \(rows.text)")
      }
      return true
    }
  }
}
