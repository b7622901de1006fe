// Limits the total size of a worker's temporary files, and keeps them from filling the disk.
import CSQLite
import Glibc
import Synchronization
import Wire

/// RLIMIT_FSIZE applies to each file separately, so this type intercepts the calls with which SQLite writes files. Its
/// state is global because those calls have no context argument.
enum TemporaryFileQuota {
  private struct State {
    var bytesMax = 0
    /// How much may be written before the files are measured again.
    var allowanceBytes = 0
    var violation: SQLError?
    /// The highest descriptor that has been written to.
    var lastFile = STDERR_FILENO
  }

  private static let state = Mutex(State())
  private static let allowanceBytesMax = 1 << 20
  private static let blockBytes = 4096
  /// Temporary files leave a tenth of the disk free for streams, up to this amount.
  private static let reservedBytesMax = 1 << 30

  static func install(bytesMax: Int) {
    state.withLock { $0.bytesMax = bytesMax }
    let writeAt: @convention(c) (CInt, UnsafeRawPointer?, Int, off_t) -> Int = {
      TemporaryFileQuota.admit($2, to: $0) ? pwrite($0, $1, $2, $3) : -1
    }
    let append: @convention(c) (CInt, UnsafeRawPointer?, Int) -> Int = {
      TemporaryFileQuota.admit($2, to: $0) ? write($0, $1, $2) : -1
    }
    let allocate: @convention(c) (CInt, off_t, off_t) -> CInt = {
      TemporaryFileQuota.admit($2, to: $0) ? posix_fallocate($0, $1, $2) : ENOSPC
    }
    // A build of SQLite uses one of the first three.
    replace("pwrite64", with: unsafeBitCast(writeAt, to: sqlite3_syscall_ptr.self))
    replace("pwrite", with: unsafeBitCast(writeAt, to: sqlite3_syscall_ptr.self))
    replace("write", with: unsafeBitCast(append, to: sqlite3_syscall_ptr.self))
    replace("fallocate", with: unsafeBitCast(allocate, to: sqlite3_syscall_ptr.self))
  }

  /// Returns and forgets the reason that a write was rejected.
  static func takeViolation() -> SQLError? { state.withLock { $0.violation.take() } }

  private static func replace(_ name: String, with function: sqlite3_syscall_ptr) {
    guard let system = sqlite3_vfs_find(nil) else { preconditionFailure("SQLite has no VFS") }
    _ = system.pointee.xSetSystemCall(system, name, function)
  }

  /// Returns whether `count` bytes may be written to `file`, and sets `errno` if not.
  private static func admit(_ count: Int, to file: CInt) -> Bool {
    let count = max(count, blockBytes)
    return state.withLock { state in
      state.lastFile = max(state.lastFile, file)
      if count > state.allowanceBytes {
        // State files have a limit of their own, but they must not fill the disk either.
        let isState = temporaryBytes(of: file) == nil
        let remaining = isState ? .max : state.bytesMax - usedBytes(upTo: state.lastFile)
        let spare = spareBytes(onDiskOf: file)
        guard count <= min(remaining, spare) else {
          state.violation =
            count > remaining ? overQuota(state.bytesMax) : isState ? noSpaceForState : diskIsLow
          errno = ENOSPC
          return false
        }
        state.allowanceBytes = min(remaining, spare, max(count, allowanceBytesMax))
      }
      state.allowanceBytes -= count
      return true
    }
  }

  /// SQLite unlinks its temporary files when it creates them, so only their descriptors lead to them.
  private static func usedBytes(upTo lastFile: CInt) -> Int {
    (STDERR_FILENO...lastFile).reduce(0) { $0 + (temporaryBytes(of: $1) ?? 0) }
  }

  /// Returns nil unless the file is open and has no name.
  private static func temporaryBytes(of file: CInt) -> Int? {
    var status = stat()
    return fstat(file, &status) == 0 && status.st_nlink == 0 ? status.st_size : nil
  }

  private static func spareBytes(onDiskOf file: CInt) -> Int {
    var status = statvfs()
    guard fstatvfs(file, &status) == 0, status.f_blocks > 0 else { return .max }
    let (total, free) = (status.f_blocks * status.f_frsize, status.f_bavail * status.f_frsize)
    return Int(clamping: free) - min(Int(clamping: total) / 10, reservedBytesMax)
  }

  private static func overQuota(_ bytesMax: Int) -> SQLError {
    SQLError(
      .limitExceeded,
      "The statement exceeded the limit of \(ByteCount.format(bytesMax)) on temporary files "
        + "(--sql-temp-bytes-max). Sort, group or join fewer records or fewer fields.")
  }

  private static let noSpaceForState = SQLError(
    .unavailable,
    "The state of the query or view cannot be written, because the server's data disk is almost "
      + "full. Free disk space.")

  private static let diskIsLow = SQLError(
    .limitExceeded,
    "The statement needs temporary files, but the server's data disk is almost full. Sort, group "
      + "or join fewer records, or free disk space.")
}
