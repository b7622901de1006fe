// Disk space that is allocated in advance, so that the operations that free space still work on a full disk.
import StorageCore
import Synchronization

/// Files without content in `reserve/`. A small write that fails for lack of space deletes them one at a time until it
/// succeeds, and then allocates what it did not use again, before a checkpoint or another program takes it.
///
/// Records never use the reserve. All methods block, and may be called from any thread.
///
/// Invariant: `isComplete` is false whenever a file may be missing or short.
package final class DiskReserve: Sendable {
  package static let directory = "reserve"

  private let disk: any Disk
  private let fileCount: Int
  private let fileBytes: Int
  private let isComplete = Atomic<Bool>(false)
  /// Operations that have released space and are about to use it. `refill` must not take that space back.
  private let borrowers = Atomic<Int>(0)
  private let allocated = Atomic<Int>(0)

  /// Changes nothing on disk until `refill` is called. The default size is 16 MiB, which is room for the SQLite files
  /// and the last commit group of several lanes.
  package init(on disk: any Disk, fileCount: Int = 32, fileBytes: Int = 512 << 10) {
    self.disk = disk
    self.fileCount = fileCount
    self.fileBytes = fileBytes
  }

  /// The size of the reserve at the last refill. Does not block.
  var allocatedBytes: Int { allocated.load(ordering: .relaxed) }

  /// Whether the disk has too little space for even a small write. SQLite reports that with several different errors.
  package var isDiskFull: Bool { ((try? disk.freeBytes()) ?? .max) < fileBytes / 2 }

  /// Allocates as much of the missing reserve as fits. Does nothing if the reserve is complete.
  package func refill() {
    guard borrowers.load(ordering: .acquiring) == 0,
      !isComplete.exchange(true, ordering: .acquiringAndReleasing)
    else { return }
    var bytes = 0
    var grown: [String] = []
    for index in 0..<fileCount {
      let size = (try? allocate("\(Self.directory)/\(index)", &grown)) ?? 0
      bytes += size
      if size < fileBytes { break }
    }
    if !grown.isEmpty { try? sync(grown) }
    allocated.set(bytes)
    if bytes < fileCount * fileBytes { isComplete.store(false, ordering: .releasing) }
  }

  /// Returns the file's new size, and adds the file to `grown` if it became larger.
  private func allocate(_ path: String, _ grown: inout [String]) throws(DiskError) -> Int {
    if try !disk.exists(Self.directory) {
      try disk.createDirectory(Self.directory)
      try disk.syncDirectory("")
    }
    let file = try disk.open(path, create: true)
    defer { file.close() }
    let size = try file.size()
    guard size < fileBytes else { return fileBytes }
    let free = try disk.freeBytes()
    if free > 0 { try? file.allocate(to: size + min(free, fileBytes - size)) }
    let newSize = try file.size()
    if newSize > size { grown.append(path) }
    return newSize
  }

  /// Without this, a power loss could return the space to the file system, where another program may take it.
  private func sync(_ paths: [String]) throws(DiskError) {
    for path in paths {
      let file = try disk.open(path, create: false)
      defer { file.close() }
      try file.sync()
    }
    try disk.syncDirectory(Self.directory)
  }

  /// Deletes the last file. Returns false if there is none.
  private func releaseFile() -> Bool {
    guard let last = (try? disk.list(Self.directory))?.compactMap({ Int($0) }).max() else {
      return false
    }
    defer { isComplete.store(false, ordering: .releasing) }
    return (try? disk.remove("\(Self.directory)/\(last)")) != nil
  }

  fileprivate func retry<Value, Failure>(
    while lacksSpace: (Failure) -> Bool, _ operation: () throws(Failure) -> Value
  ) throws(Failure) -> Value {
    var released = 0
    defer {
      if released > 0 {
        borrowers.subtract(1, ordering: .releasing)
        refill()
      }
    }
    while true {
      do {
        return try operation()
      } catch {
        guard released < fileCount, lacksSpace(error) else { throw error }
        if released == 0 { borrowers.add(1) }
        released += 1
        guard releaseFile() else { throw error }
      }
    }
  }
}

/// Without a reserve, these methods run the operation once.
extension DiskReserve? {
  /// Runs a file operation, and repeats it with space from the reserve while it fails because the disk is full. The
  /// operation must be idempotent.
  func writeFile<Value>(_ operation: () throws(DiskError) -> Value) throws(DiskError) -> Value {
    guard let self else { return try operation() }
    return try self.retry(while: { (error: DiskError) in error.kind == .full }, operation)
  }

  /// The same for a database operation. An operation whose outcome is unknown is not repeated.
  package func writeDatabase<Value>(_ operation: () throws(MetaError) -> Value) throws(MetaError)
    -> Value
  {
    guard let self else { return try operation() }
    let lacksSpace = { (error: MetaError) -> Bool in
      if case .failed = error { self.isDiskFull } else { false }
    }
    // Other threads free and take space, so the disk may have been full even if the check after a failure finds room.
    for _ in 0..<2 {
      do throws(MetaError) {
        return try self.retry(while: lacksSpace, operation)
      } catch {
        guard case .failed = error else { throw error }
      }
    }
    return try self.retry(while: lacksSpace, operation)
  }
}
