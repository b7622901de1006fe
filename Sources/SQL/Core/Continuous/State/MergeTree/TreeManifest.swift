// The list of a merge tree's sorted runs, and the choice of the runs to merge.
import CSQLite
import NIOCore
import Wire

/// The sizes that shape merge trees. Tests use tiny ones.
package struct MergeTreeTuning {
  /// A keyspace of this size moves from the table `state` to a merge tree. It is half of the page cache.
  var tableBytesMax = 16 << 20
  /// How much of a keyspace one commit moves.
  var moveBytes = 32 << 20
  var bufferBytesMax = 16 << 20
  /// The data and last key of a block. SQLite stores such a row as 489 bytes in a leaf and one full overflow page, and
  /// frees an overflow page without writing it. A row that filled a leaf would be written again when it is deleted.
  var blockBytes = 4560
  /// The approximate number of keys that share a filter.
  var segmentKeys = 32_768
  /// The least progress that each merge makes when a run is added.
  var mergeBytesMin = 256 << 10
  /// Runs below this size are merged four at a time, and larger ones 16 at a time.
  var smallRunBytes = 1 << 20
  /// The memory for all filters of a file.
  var filterBytesMax = 64 << 20

  /// Gives the filters a quarter of the memory that the current call may use, if that is limited.
  package static var forThisProcess: MergeTreeTuning {
    let bytesLeft = Int(sqlite3_hard_heap_limit64(-1) - sqlite3_memory_used())
    return bytesLeft > 0 ? MergeTreeTuning(filterBytesMax: bytesLeft / 4) : MergeTreeTuning()
  }
}

/// The first one to three bytes of a key, which identify its keyspace.
struct KeyPrefix: Hashable {
  /// The bytes in big-endian order, padded to three.
  private(set) var number = 0
  let count: Int

  init(_ bytes: RawBytes) {
    precondition(bytes.count <= 3, "the prefix is too long")
    count = bytes.count
    for index in 0..<count { number |= Int(bytes[index]) << (16 - 8 * index) }
  }

  var keys: KeyRange {
    let bytes = (0..<count).map { UInt8(truncatingIfNeeded: number >> (16 - 8 * $0)) }
    return KeyRange(prefix: ByteBuffer(bytes: bytes))
  }
}

/// Invariants:
///
/// - For each key, a run that comes earlier in `runs` has the newer entry.
/// - The inputs of a merge directly precede its target, and their floors are above all keys of the target.
/// - Only the target of a merge can be empty.
struct TreeManifest {
  /// The number of runs that are not being merged, above which small neighbours are merged whatever their sizes.
  private static let idleRunsMax = 40

  let keyspace: KeyPrefix
  /// The tree has the keys of its keyspace before this one. The others are still in the table `state`.
  var end: ByteBuffer
  /// The sum of `RunEntry.liveBytes` over the newest entry of each key.
  var liveBytes = 0
  /// The part of the file that the runs occupy.
  var fileBytes = 0
  var runs: [SortedRun] = []
  private var runsCreated = 0

  init(keyspace: KeyPrefix) { (self.keyspace, end) = (keyspace, keyspace.keys.start) }

  init(stored: RawBytes) {
    var decoder = StateDecoder(stored)
    (keyspace, end) = (KeyPrefix(decoder.sized()), ByteBuffer(bytes: decoder.sized()))
    (liveBytes, fileBytes) = (Int(decoder.signed()), Int(decoder.signed()))
    runsCreated = Int(decoder.signed())
    while !decoder.isAtEnd { runs.append(SortedRun(from: &decoder)) }
  }

  var encoded: ByteBuffer {
    var buffer = ByteBuffer()
    keyspace.keys.start.withUnsafeReadableBytes { buffer.writeSized($0) }
    buffer.writeSized(end.rawBytes)
    for field in [liveBytes, fileBytes, runsCreated] { buffer.writeSigned(Int64(field)) }
    for run in runs { run.write(into: &buffer) }
    return buffer
  }

  /// The numbers of the runs that merges are writing.
  var targets: Set<Int> { Set(runs.lazy.map(\.target).filter { $0 != 0 }) }

  /// Adds an empty run, whose number no other run in the file has.
  mutating func insertRun(at index: Int) -> SortedRun {
    runsCreated += 1
    runs.insert(SortedRun(number: runsCreated << 24 | keyspace.number), at: index)
    return runs[index]
  }

  mutating func removeEmptyRuns() {
    runs.removeAll { $0.byteCount == 0 && $0.target != 0 }
    let targets = targets
    runs.removeAll { $0.byteCount == 0 && !targets.contains($0.number) }
  }

  mutating func startMerges(_ tuning: MergeTreeTuning) {
    while let inputs = nextMerge(tuning) {
      let target = insertRun(at: inputs.upperBound)
      for run in runs[inputs] { run.target = target.number }
    }
  }

  /// Merges all runs when half of their bytes are obsolete. Otherwise it waits for neighbours that together are many
  /// times as large as each of them, so that an entry is rewritten only a few times.
  private func nextMerge(_ tuning: MergeTreeTuning) -> Range<Int>? {
    let targets = targets
    if targets.isEmpty, runs.count > 1, runs.reduce(0, { $0 + $1.byteCount }) > 2 * liveBytes {
      return runs.indices
    }
    let isIdle = runs.map { $0.target == 0 && !targets.contains($0.number) }
    var cheapest: (inputs: Range<Int>, bytes: Int)?
    for first in runs.indices {
      var (bytes, largest) = (0, 0)
      var longest: Range<Int>?
      for last in first..<runs.count {
        guard isIdle[last] else { break }
        (bytes, largest) = (bytes + runs[last].byteCount, max(largest, runs[last].byteCount))
        let inputs = first..<last + 1
        if bytes >= largest * (largest < tuning.smallRunBytes ? 4 : 16) { longest = inputs }
        if inputs.count == 4, bytes < cheapest?.bytes ?? .max { cheapest = (inputs, bytes) }
      }
      if let longest { return longest }
    }
    return isIdle.count { $0 } > Self.idleRunsMax ? cheapest?.inputs : nil
  }

  func checkInvariants() {
    let targets = targets
    precondition(liveBytes >= 0, "more bytes were removed than added")
    for (index, run) in runs.enumerated() {
      precondition(run.byteCount > 0 || targets.contains(run.number), "a run is empty")
      guard run.target != 0 else { continue }
      let next = runs[index + 1]
      precondition(next.target == run.target || next.number == run.target, "a merge has a gap")
    }
  }
}
