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
    /// The free space below which the server rejects appends, or 0 if its log is not on this disk.
    var appendReserveBytes = 0
    /// Whether files with a name hold the state of a stored query or view, and not that of a preview.
    var isStateLasting = true
    var hasSpilled = false
    /// How much may be written before the files are measured again.
    var allowanceBytes = 0
    var violation: SQLError?
    /// The highest descriptor that has been written to.
    var lastFile = STDERR_FILENO
  }

  private static let state = Mutex(State())
  private static let allowanceBytesMax = 1 << 20
  private static let blockBytes = 4096
  /// Files leave a tenth of the disk free, up to this amount.
  private static let reservedBytesMax = 1 << 30

  static func install(bytesMax: Int, appendReserveBytes: Int) {
    state.withLock { ($0.bytesMax, $0.appendReserveBytes) = (bytesMax, appendReserveBytes) }
    let writeAt: @convention(c) (CInt, UnsafeRawPointer?, Int, off_t) -> Int = {
      TemporaryFileQuota.admit($2, to: $0) ? TemporaryFileQuota.checked(pwrite($0, $1, $2, $3)) : -1
    }
    let append: @convention(c) (CInt, UnsafeRawPointer?, Int) -> Int = {
      TemporaryFileQuota.admit($2, to: $0) ? TemporaryFileQuota.checked(write($0, $1, $2)) : -1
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

  /// Returns whether a temporary file has been written since the last call.
  static func takeSpill() -> Bool {
    state.withLock { state in
      defer { state.hasSpilled = false }
      // The next write must be measured, because only a measurement notices a temporary file.
      if state.hasSpilled { state.allowanceBytes = 0 }
      return state.hasSpilled
    }
  }

  static func setStateIsLasting(_ isLasting: Bool) {
    state.withLock { $0.isStateLasting = isLasting }
  }

  /// Notes a write that failed because another process took the space after it had been measured.
  private static func checked(_ result: Int) -> Int {
    let code = errno
    guard result < 0, code == ENOSPC || code == EDQUOT else { return result }
    state.withLock { ($0.violation, $0.allowanceBytes) = (noSpace, 0) }
    errno = code
    return result
  }

  private static func replace(_ name: String, with function: sqlite3_syscall_ptr) {
    guard let system = sqlite3_vfs_find(nil) else { preconditionFailure("SQLite has no VFS") }
    _ = system.pointee.xSetSystemCall(system, name, function)
  }

  /// Returns whether `count` bytes may be written to `file`, and sets `errno` if not.
  private static func admit(_ count: Int, to file: CInt) -> Bool {
    StateWriteback.willWrite(count, to: file)
    let count = max(count, blockBytes)
    return state.withLock { state in
      state.lastFile = max(state.lastFile, file)
      if count > state.allowanceBytes {
        // State files have a limit of their own, but they must not fill the disk either.
        let isState = temporaryBytes(of: file) == nil
        let remaining = isState ? .max : state.bytesMax - usedBytes(upTo: state.lastFile)
        let spare = spareBytes(
          onDiskOf: file, isLasting: isState && state.isStateLasting, state.appendReserveBytes)
        guard count <= min(remaining, spare) else {
          state.violation =
            count > remaining
            ? overQuota(state.bytesMax) : isState ? noSpaceForState : .noTemporarySpace
          errno = ENOSPC
          return false
        }
        if !isState { state.hasSpilled = true }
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

  /// Lasting state can be written whenever appends can. Other files must leave room for appends to continue.
  private static func spareBytes(onDiskOf file: CInt, isLasting: Bool, _ appendReserveBytes: Int)
    -> Int
  {
    var status = statvfs()
    guard fstatvfs(file, &status) == 0, status.f_blocks > 0 else { return .max }
    let (total, free) = (status.f_blocks * status.f_frsize, status.f_bavail * status.f_frsize)
    let share = min(Int(clamping: total) / 10, reservedBytesMax)
    guard appendReserveBytes > 0 else { return Int(clamping: free) - share }
    return Int(clamping: free)
      - (isLasting ? min(share, appendReserveBytes) : max(share, appendReserveBytes / 2 * 3))
  }

  private static func overQuota(_ bytesMax: Int) -> SQLError {
    SQLError(
      .limitExceeded,
      "The statement exceeded the limit of \(ByteCount.format(bytesMax)) on temporary files "
        + "(--sql-temp-bytes-max). Sort, group or join fewer records or fewer fields.")
  }

  private static let noSpace = SQLError(
    .diskFull, "The server's data disk is full. Free disk space.")

  private static let noSpaceForState = SQLError(
    .diskFull,
    "The state of the query or view cannot be written, because the server's data disk is almost "
      + "full. Free disk space.")
}

extension SQLError {
  static let noTemporarySpace = SQLError(
    .diskFull,
    "The statement needs temporary files, but the server's data disk is almost full. Sort, group "
      + "or join fewer records, or free disk space.")
}
