// Reads several sorted runs as one sequence.
import NIOCore
import Wire

/// Yields the newest entry of each key in ascending order, including deletions. It holds one block of each run.
struct MergingCursor {
  private final class Source {
    let run: Int
    /// The current entry. It points into `block`, like `rest`.
    var entry = RunEntry(startOf: .empty)
    private var block = ByteBuffer()
    private var rest = RawBytes.empty
    /// The key from which the next block is read.
    private var position: ByteBuffer

    init(run: Int, from start: RawBytes) { (self.run, position) = (run, ByteBuffer(bytes: start)) }

    /// Returns false at the end of the run.
    func advance(in table: BlockTable) throws(SQLError) -> Bool {
      if rest.isEmpty {
        let last = try table.read(run: run, from: position.rawBytes) { found in
          block.clear()
          block.writeBytes(found.value)
          return ByteBuffer(bytes: found.key)
        }
        guard let last else { return false }
        (position, rest) = (last.successor, block.rawBytes)
      }
      entry = RunEntry(startOf: rest)
      rest = rest.part(from: entry.encoded.count, to: rest.count)
      return true
    }
  }

  /// The size of the entries that the cursor has passed, including the replaced ones.
  private(set) var passedBytes = 0
  private let table: BlockTable
  /// Newest first.
  private var sources: [Source] = []
  /// The sources that have an entry, ordered by descending key and index, so that the current one is last.
  private var queue: [(key: RunKey, source: Int)] = []

  /// - Parameter runs: Newest first.
  init(_ runs: [SortedRun], from start: RawBytes, in table: BlockTable) throws(SQLError) {
    self.table = table
    for run in runs {
      let first = start.precedes(run.floor.rawBytes) ? run.floor.rawBytes : start
      let source = Source(run: run.number, from: first)
      sources.append(source)
      while try source.advance(in: table) {
        if source.entry.key.bytes.precedes(first) { continue }
        enqueue(sources.count - 1)
        break
      }
    }
  }

  /// Valid until `advance`, and while the cursor exists.
  var current: RunEntry? { queue.last.map { sources[$0.source].entry } }

  mutating func advance() throws(SQLError) {
    guard let newest = queue.popLast() else { return }
    while let older = queue.last, older.key.equals(newest.key) {
      queue.removeLast()
      try advance(older.source)
    }
    try advance(newest.source)
  }

  private mutating func advance(_ source: Int) throws(SQLError) {
    passedBytes += sources[source].entry.encoded.count
    if try sources[source].advance(in: table) { enqueue(source) }
  }

  private mutating func enqueue(_ source: Int) {
    let key = sources[source].entry.key
    var index = queue.count
    while index > 0, case let other = queue[index - 1],
      other.source < source ? !key.precedes(other.key) : other.key.precedes(key)
    {
      index -= 1
    }
    queue.insert((key, source), at: index)
  }
}
