// Migrates a data directory that no server is using, such as a restored backup.
import EngineCore
import StorageEmbedded
import Wire

extension Migrations {
  /// - Parameter report: Receives messages about the progress.
  package static func apply(
    toDirectory path: String, time: any TimeSource, report: @escaping @Sendable (String) -> Void
  ) async throws {
    let disk = try PosixDisk(path, access: .exclusive)
    let thread = ThreadExecutor(name: "catalog")
    defer { thread.stop() }
    let meta = try SQLiteMeta(path: "\(path)/catalog.db", on: thread)
    var failure: (any Error)?
    do {
      let migrations = try Migrations(for: meta)
      for lane in try disk.list(LaneFiles.root).compactMap({ Int($0) }) where !migrations.isEmpty {
        try migrations.openCheckpoint(at: "\(path)/\(LaneFiles.directory(lane))/checkpoint.db")
          .close()
      }
      try await CatalogMigration(meta, on: thread, time: time, report: report).run()
    } catch {
      failure = error
    }
    await withCheckedContinuation { continuation in meta.close { continuation.resume() } }
    withExtendedLifetime(disk) {}
    if let failure { throw failure }
  }
}
