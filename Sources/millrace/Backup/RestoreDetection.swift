// Detects at startup that the data directory was restored or copied, and has the Engine record it.
import Engine
import Glibc
import Logging

/// A directory counts as restored if it contains the marker file, or if its catalog file is not the one that the
/// previous process used. The second test covers `tar x` and copies. Both can report a restore that lost nothing, which
/// is harmless.
enum RestoreDetection {
  private static let bucket = RestoreSigns.bucket
  private static let key = RestoreSigns.catalogFileKey
  /// Differs from the creation time of every file.
  private static let noFile = Array("-1".utf8)

  /// Makes the next `run` record a restore, even after a crash. Unlike the marker file, this does not give the store a
  /// new identity in its bucket.
  static func expectLostRecords(_ meta: any MetaStore, on executor: any Executor)
    async throws(MetaError)
  {
    let result = await withCheckedContinuation { continuation in
      meta.put(bucket, key, noFile, if: .always, on: executor) {
        continuation.resume(returning: $0)
      }
    }
    _ = try result.get()
  }

  /// Must finish before the first append.
  static func run(
    in data: String, _ engine: Engine, _ meta: any MetaStore, on executor: any Executor,
    logger: Logger
  ) async throws(CatalogError) {
    let marker = "\(data)/\(BackupRestorer.restoredMarker)"
    let created = Array(String(PosixDisk.creationTime(ofFile: "\(data)/catalog.db")).utf8)
    let stored: [UInt8]?
    do {
      stored = try meta.list(bucket).first { $0.key == key }?.value
    } catch {
      throw .failed("the catalog cannot be read: \(error)", applied: .no)
    }
    let isRestored = access(marker, F_OK) == 0 || (stored != nil && stored != created)
    if isRestored {
      var random = SystemRandomNumberGenerator()
      let skipped: UInt32 = random.next()
      let error = await withCheckedContinuation { continuation in
        engine.recordRestore(random: skipped, on: executor) {
          continuation.resume(returning: $0)
        }
      }
      if let error { throw error }
      logger.warning(
        """
        the data directory was restored or copied, or its log was truncated. Cursors beyond its \
        records are rejected from now on. If you restored a backup without an erasure list, tokens \
        that were revoked after the backup are valid again; revoke them again
        """)
      unlink(marker)
    }
    guard stored != created else { return }
    // If this write fails, the next start records the restore once more.
    await withCheckedContinuation { continuation in
      meta.put(bucket, key, created, if: .always, on: executor) { _ in continuation.resume() }
    }
  }
}
