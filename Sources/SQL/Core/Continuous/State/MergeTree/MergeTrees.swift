// Decides which keyspaces of a state file are merge trees, and moves their entries there.
import NIOCore
import Wire

/// A B-tree rewrites a page for each scattered change once it is much larger than a step. A merge tree writes only
/// entries, but a short scan reads a block of every run. Therefore only large keyspaces that are read by key move.
///
/// Invariant: the table `state` has no key that a tree covers.
final class MergeTrees {
  /// The `user_version` of a file that has the tables of `BlockTable`.
  static let format = 3

  /// In the order of their keyspaces.
  private(set) var all: [MergeTree] = []
  private let connection: StateConnection
  private let tuning: MergeTreeTuning
  private let selectFormat: OpaquePointer?
  private var table: BlockTable?
  /// For each keyspace that may move, the bytes put into the table `state` since its size was last checked.
  private var writtenBytes: [KeyPrefix: Int] = [:]
  /// The length of those prefixes by their first byte, or 0.
  private var prefixCounts = [UInt8](repeating: 0, count: 256)
  /// The keyspaces whose size should be checked.
  private var due: Set<KeyPrefix> = []

  init(on connection: StateConnection, _ tuning: MergeTreeTuning) throws(SQLError) {
    (self.connection, self.tuning) = (connection, tuning)
    selectFormat = try connection.prepare("PRAGMA user_version")
  }

  /// Reads the manifests as the connection now sees them.
  func load(forWriting: Bool) throws(SQLError) {
    all = []
    guard try connection.integer(selectFormat) == Self.format else { return }
    let table = try openTable()
    all = try table.manifests().map { MergeTree($0, in: table, tuning) }
    guard forWriting else { return }
    for tree in all { try tree.loadSegments() }
    shareFilterMemory()
  }

  /// Lets a keyspace move to a tree. All prefixes that start with the same byte must have the same length.
  func allow(_ prefix: RawBytes) {
    prefixCounts[Int(prefix[0])] = UInt8(prefix.count)
    writtenBytes[KeyPrefix(prefix), default: 0] += 0
  }

  func tree(covering key: RawBytes) -> MergeTree? {
    all.isEmpty ? nil : all.first { $0.covers(key) }
  }

  func trees(from start: RawBytes, to end: RawBytes) -> [MergeTree] {
    all.filter {
      start.precedes($0.manifest.end.rawBytes) && $0.keyspace.start.rawBytes.precedes(end)
    }
  }

  /// The trees' size in the file minus the size of their current entries.
  var overheadBytes: Int { all.reduce(0) { $0 + $1.manifest.fileBytes - $1.manifest.liveBytes } }

  func notePutInTable(_ key: RawBytes, _ value: RawBytes) {
    let count = Int(prefixCounts[Int(key.first ?? 0)])
    guard count > 0, count <= key.count else { return }
    let keyspace = KeyPrefix(key.part(from: 0, to: count))
    guard let index = writtenBytes.index(forKey: keyspace) else { return }
    let bytes = writtenBytes.values[index] + key.count + value.count
    writtenBytes.values[index] = bytes < tuning.tableBytesMax ? bytes : 0
    if bytes >= tuning.tableBytesMax { due.insert(keyspace) }
  }

  /// Creates trees for the keyspaces that have become large, and moves the next entries of each incomplete tree.
  /// - Parameter deleteFromTable: Deletes keys from the table `state` only.
  func moveEntries(
    from entries: StateReader, deleteFromTable: (KeyRange) throws(SQLError) -> Void
  ) throws(SQLError) {
    while let keyspace = due.popFirst() {
      guard !all.contains(where: { $0.manifest.keyspace == keyspace }) else { continue }
      let keys = keyspace.keys
      defer { withExtendedLifetime(keys) {} }
      var bytes = 0
      let isSmall = try entries.scanTable(from: keys.start.rawBytes, to: keys.end.rawBytes) {
        bytes += $0.key.count + $0.value.count
        return bytes < tuning.tableBytesMax
      }
      if !isSmall { try addTree(for: keyspace) }
    }
    for tree in all where tree.manifest.end != tree.keyspace.end {
      var moved = KeyRange(start: tree.manifest.end, end: tree.keyspace.end)
      var bytes = 0
      try entries.scanTable(from: moved.start.rawBytes, to: tree.keyspace.end.rawBytes) {
        entry throws(SQLError) in
        guard bytes < tuning.moveBytes else {
          moved.end = ByteBuffer(bytes: entry.key)
          return false
        }
        bytes += entry.key.count + entry.value.count
        try tree.write(entry.key, entry.value)
        return true
      }
      try deleteFromTable(moved)
      tree.extend(to: moved.end)
    }
  }

  /// Call this before each commit.
  func save() throws(SQLError) {
    for tree in all where try !tree.save() {
      all.removeAll { $0 === tree }
      shareFilterMemory()
    }
  }

  private func addTree(for keyspace: KeyPrefix) throws(SQLError) {
    if table == nil {
      try connection.execute("\(BlockTable.schema); PRAGMA user_version = \(Self.format)")
    }
    let table = try openTable()
    all.append(MergeTree(TreeManifest(keyspace: keyspace), in: table, tuning))
    all.sort { $0.manifest.keyspace.number < $1.manifest.keyspace.number }
    shareFilterMemory()
  }

  private func openTable() throws(SQLError) -> BlockTable {
    if let table { return table }
    let opened = try BlockTable(on: connection)
    table = opened
    return opened
  }

  private func shareFilterMemory() {
    for tree in all { tree.filterBytesMax = tuning.filterBytesMax / all.count }
  }
}
