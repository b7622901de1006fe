// One sorted run of a merge tree: its lookups, its filters and how it is written.
import NIOCore
import Wire

/// A sequence of blocks with ascending, distinct keys. It only grows at its end and shrinks at its start.
final class SortedRun {
  /// Consecutive blocks that share a filter.
  private struct Segment {
    /// Owns the bytes of `last`.
    let storage: ByteBuffer
    let last: RunKey
    let filterBytes: Int
    /// Whether the filter fits into the memory for filters.
    var usesFilter = false
    var filter: RunFilter?

    init(last: RawBytes, filterBytes: Int) {
      storage = ByteBuffer(bytes: last)
      (self.last, self.filterBytes) = (RunKey(storage.rawBytes), filterBytes)
    }
  }

  let number: Int
  /// The size of the blocks.
  private(set) var byteCount = 0
  /// Entries before this key have been merged or deleted, although the first block may still hold some.
  private(set) var floor = ByteBuffer()
  /// The number of the run into which this one is being merged, or 0.
  var target = 0
  /// Nil in a reader, which uses no filters.
  private var segments: [Segment]?

  init(number: Int) { (self.number, segments) = (number, []) }

  init(from decoder: inout StateDecoder) {
    (number, byteCount) = (Int(decoder.signed()), Int(decoder.signed()))
    (target, floor) = (Int(decoder.signed()), ByteBuffer(bytes: decoder.sized()))
  }

  func write(into buffer: inout ByteBuffer) {
    for field in [number, byteCount, target] { buffer.writeSigned(Int64(field)) }
    buffer.writeSized(floor.rawBytes)
  }

  /// Returns whether the run has an entry for the key, and if so replaces the contents of `match` with it.
  func find(_ key: RunKey, _ probe: RunFilter.Probe, in table: BlockTable, match: inout ByteBuffer)
    throws(SQLError) -> Bool
  {
    if floor.readableBytes > 0, key.bytes.precedes(floor.rawBytes) { return false }
    guard try mayContain(key, probe, in: table) else { return false }
    let isFound = try table.read(run: number, from: key.bytes) { block in
      var rest = block.value
      while !rest.isEmpty {
        let entry = RunEntry(startOf: rest)
        guard entry.key.precedes(key) else {
          match.clear()
          match.writeBytes(entry.encoded)
          return entry.key.equals(key)
        }
        rest = rest.part(from: entry.encoded.count, to: rest.count)
      }
      return false
    }
    return isFound ?? false
  }

  /// Removes the entries before `key`.
  func raiseFloor(to key: RawBytes, in table: BlockTable) throws(SQLError) {
    guard floor.rawBytes.precedes(key) else { return }
    floor = ByteBuffer(bytes: key)
    try table.list(run: number, before: key) { byteCount -= $1 }
    try table.delete(run: number, before: key)
    try table.delete(run: -number, before: key)
    segments?.removeAll { $0.last.bytes.precedes(key) }
  }

  // MARK: Filters

  /// - Parameter end: A key after all keys of the run.
  func loadSegments(before end: RawBytes, in table: BlockTable) throws(SQLError) {
    var loaded: [Segment] = []
    try table.list(run: -number, before: end) { loaded.append(Segment(last: $0, filterBytes: $1)) }
    segments = loaded
  }

  /// Lets lookups load the filters that fit into `bytesLeft`, and frees the others.
  func allowFilters(bytesLeft: inout Int) {
    guard var segments = segments.take() else { return }
    for index in segments.indices {
      segments[index].usesFilter = segments[index].filterBytes <= bytesLeft
      if segments[index].usesFilter {
        bytesLeft -= segments[index].filterBytes
      } else {
        segments[index].filter = nil
      }
    }
    self.segments = segments
  }

  private func mayContain(_ key: RunKey, _ probe: RunFilter.Probe, in table: BlockTable)
    throws(SQLError) -> Bool
  {
    guard let count = segments?.count else { return true }
    var (low, high) = (0, count)
    while low < high {
      let middle = (low + high) / 2
      if segments?[middle].last.precedes(key) == true { low = middle + 1 } else { high = middle }
    }
    guard low < count else { return false }
    if let filter = segments?[low].filter { return filter.mayContain(probe) }
    guard segments?[low].usesFilter == true else { return true }
    let filter = try table.read(run: -number, from: key.bytes) { RunFilter(stored: $0.value) }
    segments?[low].filter = filter
    return filter?.mayContain(probe) ?? true
  }

  // MARK: Writing

  /// Appends entries whose keys ascend and follow those of the run.
  struct Writer {
    private let run: SortedRun
    private let table: BlockTable
    private let tuning: MergeTreeTuning
    private var block = ByteBuffer()
    private var last = ByteBuffer()
    /// One for each key of the current segment.
    private var probes: [RunFilter.Probe] = []

    init(appendingTo run: SortedRun, in table: BlockTable, _ tuning: MergeTreeTuning) {
      (self.run, self.table, self.tuning) = (run, table, tuning)
    }

    mutating func add(_ entry: RunEntry) throws(SQLError) {
      let key = entry.key.bytes
      if Invariants.isEnabled { precondition(last.rawBytes.precedes(key), "keys must ascend") }
      if block.readableBytes + entry.encoded.count + key.count > tuning.blockBytes {
        try probes.count >= tuning.segmentKeys ? finish() : endBlock()
      }
      block.writeBytes(entry.encoded)
      last.clear()
      last.writeBytes(key)
      probes.append(RunFilter.Probe(key))
    }

    /// Ends the current block and segment.
    mutating func finish() throws(SQLError) {
      guard !probes.isEmpty else { return }
      try endBlock()
      let filter = RunFilter.words(for: probes).withUnsafeBytes { ByteBuffer(bytes: $0) }
      defer { withExtendedLifetime(filter) {} }
      try table.add(run: -run.number, last: last.rawBytes, data: filter.rawBytes)
      run.segments?.append(Segment(last: last.rawBytes, filterBytes: filter.readableBytes))
      probes.removeAll(keepingCapacity: true)
    }

    private mutating func endBlock() throws(SQLError) {
      guard block.readableBytes > 0 else { return }
      try table.add(run: run.number, last: last.rawBytes, data: block.rawBytes)
      run.byteCount += block.readableBytes
      block.clear()
    }
  }
}
