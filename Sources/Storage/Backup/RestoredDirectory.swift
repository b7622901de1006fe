// Fills an empty data directory, either completely or not at all.
import Glibc
import NIOCore
import Wire

package struct RestoredDirectory {
  /// Marks an incomplete restore, which the next attempt may overwrite.
  private static let incompleteMarker = "\(LaneFiles.root)/restoring"
  /// Marks an unpacked archive that can still have erased records and revoked tokens. It may be overwritten too.
  static let unpackedMarker = "restore-unfinished"
  /// A directory that contains only these entries counts as empty.
  private static let ignored = ["lock", "lost+found"]

  let disk: PosixDisk
  private let path: String

  /// Creates the directory if necessary, and locks it.
  package init(_ path: String) throws(RestoreFailure) {
    self.path = path
    do {
      disk = try PosixDisk(path, access: .exclusive)
    } catch {
      throw .directory(error)
    }
  }

  /// Creates a store without local records.
  /// - Parameter salt: a random number.
  package func fill(with seed: StoreSeed, connectorKey: String, salt: UInt64) throws(RestoreFailure)
  {
    try fill {
      try seed.writeDatabases(to: disk, at: path)
      try write(ByteBuffer(string: connectorKey), to: "connector.key")
      return StoreSeed.manifest(salt: salt)
    }
  }

  /// On return, the directory is complete and durable. After an error, the new files are removed.
  /// - Parameter writeFiles: writes all files except the manifest, whose contents it returns.
  func fill(_ writeFiles: () throws -> ByteBuffer) throws(RestoreFailure) {
    do {
      let found = try disk.list("").filter { !Self.ignored.contains($0) }
      let isUnfinished = try disk.exists(Self.incompleteMarker) && !disk.exists(StoreManifest.path)
      guard found.isEmpty || isUnfinished || found.contains(Self.unpackedMarker) else {
        throw RestoreFailure.notEmpty
      }
      try clear()
      do {
        try disk.createDirectory(LaneFiles.root)
        try disk.open(Self.incompleteMarker, create: true).close()
        let barrier = try disk.witness()
        let manifest = try writeFiles()
        try write(manifest, to: StoreManifest.path + ".new")
        try disk.open(BackupRestorer.restoredMarker, create: true).close()
        try barrier.syncAll()
        try disk.rename(StoreManifest.path + ".new", to: StoreManifest.path)
        try disk.syncDirectory("")
        try disk.remove(Self.incompleteMarker)
      } catch {
        try? clear()
        throw error
      }
    } catch let error as RestoreFailure {
      throw error
    } catch let error as DiskError {
      throw .directory(.disk(error))
    } catch {
      throw .unreadable("\(error)")
    }
  }

  /// Lets a server use an unpacked archive. Call it once the erasure lists have been applied.
  package func finish() throws(DiskError) {
    try disk.remove(Self.unpackedMarker)
    try disk.syncDirectory("")
  }

  package static func isUnfinished(_ path: String) -> Bool {
    access("\(path)/\(unpackedMarker)", F_OK) == 0
  }

  package func clear() throws(DiskError) {
    // Remove the lanes last, because without them a server would treat the remains as a new directory.
    let names = try disk.list("").filter { !Self.ignored.contains($0) && $0 != LaneFiles.root }
    for name in [StoreManifest.path] + names + [LaneFiles.root] { try disk.remove(name) }
  }

  private func write(_ content: ByteBuffer, to path: String) throws(DiskError) {
    let file = try disk.open(path, create: true)
    defer { file.close() }
    try file.write([content], at: 0)
  }
}
