// A log-structured merge tree for one large keyspace of a state file. See docs/design/sql.md#large-state.
import NIOCore
import Wire

/// Changes collect in a buffer, which becomes a sorted run at the latest when the transaction commits. Each new run
/// advances the merges of older ones by a proportionate amount, so there is no background work and no long pause.
///
/// The runs and the manifest are rows of the SQLite file. They commit and roll back with the rest of the state, and a
/// snapshot of the file is a snapshot of the tree. After a rollback, this object must be discarded.
final class MergeTree {
  /// For each byte that is written or replaced, each merge reads this many.
  private static let mergeSpeed = 8
  private static let deletionPageKeys = 1024

  private(set) var manifest: TreeManifest
  /// All keys of the keyspace.
  let keyspace: KeyRange
  /// The memory that this tree's filters may use. Small, recent runs get theirs first.
  var filterBytesMax = 0 { didSet { allowFilters(bytesMax: filterBytesMax) } }

  private let table: BlockTable
  private let tuning: MergeTreeTuning
  private var buffer = EntryBuffer()
  /// What `get` has found in the runs since they last changed, because a write of the same key usually follows.
  private var lookups = EntryBuffer()
  /// The size of the entries that the buffer has replaced or deleted.
  private var replacedBytes = 0
  private var isSaved = true
  /// Set if a write to the file has failed halfway. The tree then rejects further use.
  private var failure: SQLError?
  private var match = ByteBuffer()
  private var value = ByteBuffer()

  init(_ manifest: TreeManifest, in table: BlockTable, _ tuning: MergeTreeTuning) {
    (self.manifest, self.table, self.tuning) = (manifest, table, tuning)
    keyspace = manifest.keyspace.keys
  }

  func covers(_ key: RawBytes) -> Bool {
    !key.precedes(keyspace.start.rawBytes) && key.precedes(manifest.end.rawBytes)
  }

  /// Call this before writing. Without it, each lookup reads a block of every run.
  func loadSegments() throws(SQLError) {
    for run in manifest.runs { try run.loadSegments(before: keyspace.end.rawBytes, in: table) }
  }

  /// Frees the filters until lookups need them again.
  func releaseMemory() {
    allowFilters(bytesMax: 0)
    allowFilters(bytesMax: filterBytesMax)
  }

  private func allowFilters(bytesMax: Int) {
    var bytesLeft = bytesMax
    for run in manifest.runs { run.allowFilters(bytesLeft: &bytesLeft) }
  }

  // MARK: Reading

  /// Returns a value that is valid until the next `get`.
  func get(_ key: RawBytes) throws(SQLError) -> RawBytes? {
    guard let found = try find(RunKey(key), remembers: true)?.value else { return nil }
    value.clear()
    value.writeBytes(found)
    return value.rawBytes
  }

  /// Returns an entry that is valid until the next call or write.
  private func find(_ key: RunKey, remembers: Bool) throws(SQLError) -> RunEntry? {
    if let failure { throw failure }
    if let entry = buffer.find(key) ?? lookups.find(key) { return entry }
    let entry = try findInRuns(key)
    if remembers, lookups.byteCount < tuning.bufferBytesMax { lookups.add(key, entry?.value) }
    return entry
  }

  private func findInRuns(_ key: RunKey) throws(SQLError) -> RunEntry? {
    let probe = RunFilter.Probe(key.bytes)
    for run in manifest.runs where try run.find(key, probe, in: table, match: &match) {
      return RunEntry(startOf: match.rawBytes)
    }
    return nil
  }

  /// Visits the entries that have values, and returns false if `body` did. `body` may call `get`.
  @discardableResult
  func scan(from start: RawBytes, to end: RawBytes, _ body: (RunEntry) throws(SQLError) -> Bool)
    throws(SQLError) -> Bool
  {
    try flush()
    var cursor = try MergingCursor(manifest.runs, from: start, in: table)
    defer { withExtendedLifetime(cursor) {} }
    while let entry = cursor.current, entry.key.bytes.precedes(end) {
      if entry.value != nil, try !body(entry) { return false }
      try cursor.advance()
    }
    return true
  }

  // MARK: Writing

  /// Sets or, for nil, deletes a value. Returns false if nothing had to change.
  @discardableResult
  func write(_ key: RawBytes, _ value: RawBytes?, onlyIfNew: Bool = false) throws(SQLError) -> Bool
  {
    let key = RunKey(key)
    // This lookup keeps the size of the state exact.
    let oldBytes = try find(key, remembers: false)?.liveBytes ?? 0
    guard oldBytes == 0 ? value != nil : !onlyIfNew else { return false }
    manifest.liveBytes += buffer.add(key, value).liveBytes - oldBytes
    replacedBytes += oldBytes
    if buffer.byteCount > tuning.bufferBytesMax { try flush() }
    return true
  }

  /// Deletes the entries from `start` to before `end`, and returns their number.
  func delete(from start: RawBytes, to end: RawBytes) throws(SQLError) -> Int {
    guard keyspace.start.rawBytes.precedes(start) else { return try deleteAll(before: end) }
    var (position, count) = (ByteBuffer(bytes: start), 0)
    while true {
      var keys: [ByteBuffer] = []
      defer { withExtendedLifetime((keys, position)) {} }
      let isComplete = try scan(from: position.rawBytes, to: end) { entry in
        keys.append(ByteBuffer(bytes: entry.key.bytes))
        return keys.count < Self.deletionPageKeys
      }
      for key in keys { try write(key.rawBytes, nil) }
      count += keys.count
      guard !isComplete, let last = keys.last else { return count }
      position = last.successor
    }
  }

  /// Leaves no deletions that later scans would have to pass, so a keyspace can be emptied page by page.
  private func deleteAll(before end: RawBytes) throws(SQLError) -> Int {
    var (count, bytes) = (0, 0)
    try scan(from: .empty, to: end) { entry in
      (count, bytes) = (count + 1, bytes + entry.liveBytes)
      return true
    }
    manifest.liveBytes -= bytes
    try changeRuns { () throws(SQLError) in
      for run in manifest.runs { try run.raiseFloor(to: end, in: table) }
    }
    return count
  }

  /// Takes over the keys before `end`. The caller has written their entries, and deletes them from `state`.
  func extend(to end: ByteBuffer) { (manifest.end, isSaved) = (end, false) }

  /// Writes what the transaction has changed. A tree without entries removes itself, and returns false.
  func save() throws(SQLError) -> Bool {
    try flush()
    lookups = EntryBuffer()
    guard !isSaved else { return true }
    isSaved = true
    if manifest.liveBytes > 0 {
      try table.save(manifest)
      return true
    }
    for run in manifest.runs { try run.raiseFloor(to: keyspace.end.rawBytes, in: table) }
    try table.deleteManifest(of: manifest.keyspace)
    return false
  }

  private func flush() throws(SQLError) {
    if let failure { throw failure }
    guard !buffer.isEmpty else { return }
    try changeRuns { () throws(SQLError) in
      let run = manifest.insertRun(at: 0)
      var writer = SortedRun.Writer(appendingTo: run, in: table, tuning)
      try buffer.forEachInOrder { entry throws(SQLError) in try writer.add(entry) }
      try writer.finish()
      let bytes = max(tuning.mergeBytesMin, Self.mergeSpeed * max(run.byteCount, replacedBytes))
      (buffer, replacedBytes) = (EntryBuffer(), 0)
      manifest.startMerges(tuning)
      let targets = manifest.targets
      for target in manifest.runs where targets.contains(target.number) {
        try merge(into: target, bytesMax: bytes)
      }
    }
  }

  /// Moves the next entries of a merge's inputs to its target.
  private func merge(into target: SortedRun, bytesMax: Int) throws(SQLError) {
    let inputs = manifest.runs.filter { $0.target == target.number }
    let isOldest = target === manifest.runs.last
    var cursor = try MergingCursor(inputs, from: .empty, in: table)
    defer { withExtendedLifetime(cursor) {} }
    var writer = SortedRun.Writer(appendingTo: target, in: table, tuning)
    while cursor.passedBytes < bytesMax, let entry = cursor.current {
      if entry.value != nil || !isOldest { try writer.add(entry) }
      try cursor.advance()
    }
    try writer.finish()
    let floor = cursor.current?.key.bytes ?? keyspace.end.rawBytes
    for input in inputs { try input.raiseFloor(to: floor, in: table) }
  }

  private func changeRuns(_ body: () throws(SQLError) -> Void) throws(SQLError) {
    (isSaved, lookups) = (false, EntryBuffer())
    do throws(SQLError) {
      let bytesBefore = try table.connection.usedBytes()
      try body()
      manifest.fileBytes += try table.connection.usedBytes() - bytesBefore
    } catch {
      failure = error
      throw error
    }
    manifest.removeEmptyRuns()
    allowFilters(bytesMax: filterBytesMax)
    if Invariants.isEnabled { manifest.checkInvariants() }
  }
}
