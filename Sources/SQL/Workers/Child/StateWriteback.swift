// Hands a state file's writes to the disk early, so that appends do not wait for a sync of many megabytes.
import CPlatform
import Glibc
import Synchronization

/// The state is global, because SQLite's write calls have no context argument.
enum StateWriteback {
  private static let stepBytes = 256 << 10
  private static let dirtyBytes = Atomic(0)

  /// Does not wait for the disk, because SQLite's next sync must be the call that reports a write error.
  static func willWrite(_ count: Int, to file: CInt) {
    guard dirtyBytes.add(count, ordering: .relaxed).newValue >= stepBytes else { return }
    dirtyBytes.store(0, ordering: .relaxed)
    // A temporary file has no name, and usually never reaches the disk.
    var status = stat()
    if fstat(file, &status) == 0, status.st_nlink > 0 { _ = millrace_start_writing(file, 0, 0) }
  }
}
