// The POSIX implementation of `Disk`, with a lock that keeps other processes out of the data directory.
import CPlatform
import Glibc
import NIOCore
import StorageCore
import Synchronization
import Wire

package final class PosixDisk: Disk {
  package enum Access: Sendable {
    /// Creates the directory if needed, and holds its lock for the lifetime of this object.
    case exclusive
    /// For inspection. If a server is running, files may change at any time. Otherwise, no server can start during the
    /// lifetime of this object.
    case readOnly
  }

  /// The process that holds the directory's lock.
  package struct Holder: Sendable, Equatable {
    /// Nil if the process ID is unknown.
    package var process: Int32?
  }

  private static let lockName = "lock"
  /// Only the owner has access, because the directory contains records and webhook signing secrets.
  private static let directoryMode: mode_t = 0o700
  static let fileMode: mode_t = 0o600
  private let root: CInt
  /// -1 in read-only mode if there is no lock file or a server holds the lock.
  private let lock: CInt
  private let access: Access
  /// In read-only mode, the server that is using the directory, if any.
  package let server: Holder?

  /// - Throws: `.locked` if another process holds the lock, or `.disk` if the directory cannot be created or opened.
  package init(_ directory: String, access: Access) throws(StoreOpenError) {
    self.access = access
    var root: CInt = -1
    do {
      if access == .exclusive {
        try Self.makeDirectories(directory, below: AT_FDCWD, syncing: true)
      }
      root = try call("open", directory) {
        Glibc.open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
      }
    } catch {
      throw .disk(error)
    }
    var server: Holder?
    do throws(StoreOpenError) {
      lock = try Self.takeLock(below: root, access)
    } catch {
      guard access == .readOnly, case .locked(let process) = error else {
        _ = Glibc.close(root)
        throw error
      }
      server = Holder(process: process)
      lock = -1
    }
    self.server = server
    self.root = root
  }

  deinit {
    if lock >= 0 { _ = Glibc.close(lock) }
    _ = Glibc.close(root)
  }

  /// Releases the lock early. Nothing may be written afterwards.
  package func unlock() {
    if lock >= 0 { _ = flock(lock, LOCK_UN) }
  }

  private static func takeLock(below root: CInt, _ access: Access) throws(StoreOpenError) -> CInt {
    let descriptor: CInt
    do {
      descriptor = try call("open", lockName) {
        access == .exclusive
          ? openat(root, lockName, O_RDWR | O_CREAT | O_CLOEXEC, fileMode)
          : openat(root, lockName, O_RDONLY | O_CLOEXEC)
      }
    } catch {
      if access == .readOnly, error.kind == .notFound { return -1 }
      throw .disk(error)
    }
    guard flock(descriptor, (access == .exclusive ? LOCK_EX : LOCK_SH) | LOCK_NB) == 0 else {
      var text = [UInt8](repeating: 0, count: 32)
      let count = max(0, pread(descriptor, &text, text.count, 0))
      _ = Glibc.close(descriptor)
      let digits = text[..<count].prefix { (UInt8(ascii: "0")...UInt8(ascii: "9")).contains($0) }
      // If that process no longer exists, the ID is left over from a crash and a read-only user holds the lock.
      let process = Int32(String(decoding: digits, as: UTF8.self))
      throw .locked(by: process.flatMap { kill($0, 0) == 0 || errno == EPERM ? $0 : nil })
    }
    if access == .exclusive {
      let text = Array("\(getpid())\n".utf8)
      // The process ID is only for error messages. The lock itself provides the exclusion.
      if ftruncate(descriptor, 0) == 0 { _ = pwrite(descriptor, text, text.count, 0) }
    }
    return descriptor
  }

  package func open(_ path: String, create: Bool) throws(DiskError) -> any DiskFile {
    let flags = access == .exclusive ? O_RDWR | (create ? O_CREAT : 0) : O_RDONLY
    let root = root
    PosixFile.opensInProgress.add(1, ordering: .sequentiallyConsistent)
    defer { PosixFile.opensInProgress.subtract(1, ordering: .sequentiallyConsistent) }
    let descriptor = try call("open", path) { openat(root, path, flags | O_CLOEXEC, Self.fileMode) }
    return PosixFile(descriptor: descriptor, path: path)
  }

  package func exists(_ path: String) throws(DiskError) -> Bool {
    do {
      let root = root
      _ = try call("access", path) { faccessat(root, path, F_OK, 0) }
      return true
    } catch {
      if error.kind == .notFound { return false }
      throw error
    }
  }

  package func list(_ directory: String) throws(DiskError) -> [String] {
    let descriptor: CInt
    do {
      descriptor = try Self.openDirectory(directory, below: root)
    } catch {
      if error.kind == .notFound { return [] }
      throw error
    }
    guard let stream = fdopendir(descriptor) else {
      _ = Glibc.close(descriptor)
      throw DiskError("fdopendir", directory, errno)
    }
    defer { closedir(stream) }
    var names: [String] = []
    while true {
      errno = 0
      guard let entry = readdir(stream) else {
        if errno != 0 { throw DiskError("readdir", directory, errno) }
        return names.sorted()
      }
      let name = withUnsafePointer(to: &entry.pointee.d_name) {
        $0.withMemoryRebound(to: CChar.self, capacity: 256) { String(cString: $0) }
      }
      if name != ".", name != ".." { names.append(name) }
    }
  }

  package func createDirectory(_ path: String) throws(DiskError) {
    try requireWritable("mkdir", path)
    try Self.makeDirectories(path, below: root, syncing: false)
  }

  /// - Parameter syncing: whether to sync the parent directories, so that the new entries are durable.
  private static func makeDirectories(_ path: String, below root: CInt, syncing: Bool)
    throws(DiskError)
  {
    let slash = path.lastIndex(of: "/")
    let parent = slash.map { $0 == path.startIndex ? "/" : String(path[..<$0]) } ?? "."
    if mkdirat(root, path, directoryMode) != 0 {
      if errno == EEXIST { return }
      guard errno == ENOENT, parent != "/", parent != "." else {
        throw DiskError("mkdir", path, errno)
      }
      try makeDirectories(parent, below: root, syncing: syncing)
      if mkdirat(root, path, directoryMode) != 0, errno != EEXIST {
        throw DiskError("mkdir", path, errno)
      }
    }
    if syncing { try syncDirectory(parent, below: root) }
  }

  package func remove(_ path: String) throws(DiskError) {
    try requireWritable("unlink", path)
    if unlinkat(root, path, 0) == 0 || errno == ENOENT { return }
    guard errno == EISDIR || errno == EPERM else { throw DiskError("unlink", path, errno) }
    for name in try list(path) { try remove("\(path)/\(name)") }
    if unlinkat(root, path, AT_REMOVEDIR) != 0, errno != ENOENT {
      throw DiskError("rmdir", path, errno)
    }
  }

  package func rename(_ from: String, to: String) throws(DiskError) {
    try requireWritable("rename", from)
    let root = root
    _ = try call("rename", from) { renameat(root, from, root, to) }
  }

  private func requireWritable(_ operation: String, _ path: String) throws(DiskError) {
    guard access == .exclusive else { throw DiskError(operation, path, EROFS) }
  }

  package func syncDirectory(_ path: String) throws(DiskError) {
    try Self.syncDirectory(path, below: root)
  }

  private static func syncDirectory(_ path: String, below root: CInt) throws(DiskError) {
    let descriptor = try openDirectory(path, below: root)
    defer { _ = Glibc.close(descriptor) }
    // Like every sync, this is not retried on EINTR.
    guard fsync(descriptor) == 0 else { throw DiskError("fsync", path, errno) }
  }

  package func witness() throws(DiskError) -> any SyncBarrier {
    PosixSyncBarrier(descriptor: try Self.openDirectory("", below: root))
  }

  package func freeBytes() throws(DiskError) -> Int {
    var status = statvfs()
    let root = root
    _ = try call("fstatvfs", ".") { fstatvfs(root, &status) }
    // Without a free inode, no segment can be created. File systems without a fixed number of inodes report 0 in total.
    if status.f_files > 0, status.f_favail == 0 { return 0 }
    return Int(status.f_bavail) * Int(status.f_frsize)
  }

  private static func openDirectory(_ path: String, below root: CInt) throws(DiskError) -> CInt {
    try call("open", path) {
      openat(root, path.isEmpty ? "." : path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
    }
  }
}

extension DiskFile {
  /// True only if the file has no name, and no other descriptor in any process refers to it.
  var isLastReference: Bool { (self as? PosixFile)?.hasNoOtherReference() ?? false }
}

/// Thread-safe, because it uses only positional system calls.
private final class PosixFile: DiskFile {
  /// Such a call may have found a file just before its name was removed.
  static let opensInProgress = Atomic(0)

  private let descriptor: CInt
  private let path: String

  init(descriptor: CInt, path: String) {
    self.descriptor = descriptor
    self.path = path
  }

  func read(at position: Int, count: Int, into buffer: inout ByteBuffer) throws(DiskError) -> Int {
    var done = 0
    var failure: CInt = 0
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: count) { bytes in
      while done < count {
        let got = pread(descriptor, bytes.baseAddress! + done, count - done, position + done)
        if got > 0 {
          done += got
        } else if got == 0 {
          break
        } else if errno != EINTR {
          failure = errno
          break
        }
      }
      return done
    }
    if failure != 0 { throw DiskError("pread", path, failure) }
    return done
  }

  func write(_ buffers: [ByteBuffer], at position: Int) throws(DiskError) {
    var position = position
    for buffer in buffers {
      var failure: CInt = 0
      buffer.withUnsafeReadableBytes { bytes in
        var done = 0
        while done < bytes.count {
          let put = pwrite(
            descriptor, bytes.baseAddress! + done, bytes.count - done, position + done)
          if put > 0 {
            done += put
          } else if put == 0 || errno != EINTR {
            // A write that makes no progress counts as an I/O error, which prevents an endless loop.
            failure = put == 0 ? EIO : errno
            break
          }
        }
        position += done
      }
      if failure != 0 { throw DiskError("pwrite", path, failure) }
    }
  }

  /// Without pacing, the kernel would buffer everything until the sync and then write megabytes at once.
  private static let pacedBytes = 256 << 10

  func writePaced(_ buffer: ByteBuffer, at position: Int) throws(DiskError) {
    var (remaining, position) = (buffer, position)
    while remaining.readableBytes > 0 {
      let chunk = remaining.readSlice(length: min(remaining.readableBytes, Self.pacedBytes))!
      try write([chunk], at: position)
      try pace(chunk.readableBytes, at: position)
      position += chunk.readableBytes
    }
  }

  /// Starts writeback of a chunk and waits for the previous one, so that at most two are in flight.
  private func pace(_ count: Int, at start: Int) throws(DiskError) {
    let descriptor = descriptor
    // Errors must be propagated, because a write error that is reported here is not reported by a later sync.
    _ = try call("sync_file_range", path) { millrace_start_writing(descriptor, start, count) }
    _ = try call("sync_file_range", path) {
      millrace_await_written(descriptor, max(0, start - Self.pacedBytes), Self.pacedBytes)
    }
  }

  func awaitPaced() throws(DiskError) {
    let descriptor = descriptor
    _ = try call("sync_file_range", path) { millrace_await_written(descriptor, 0, 0) }
  }

  func sync() throws(DiskError) {
    let descriptor = descriptor
    // Not retried on EINTR, because the kernel may have dropped dirty pages after a failed sync.
    guard fdatasync(descriptor) == 0 else { throw DiskError("fdatasync", path, errno) }
  }

  func size() throws(DiskError) -> Int {
    var status = stat()
    let descriptor = descriptor
    _ = try call("fstat", path) { fstat(descriptor, &status) }
    return Int(status.st_size)
  }

  func truncate(to size: Int) throws(DiskError) {
    let descriptor = descriptor
    _ = try call("ftruncate", path) { ftruncate(descriptor, size) }
  }

  /// The page cache uses folios as large as the writes that created them, and a commit visits every block of the folios
  /// that it touches. A commit of 36 KiB takes 60 µs with folios of 256 KiB, and 35 µs with this size.
  private static let folioBytes = 16 << 10
  private static let zeros = ByteBuffer(repeating: 0, count: folioBytes)

  func prewrite(to size: Int) throws(DiskError) {
    for start in stride(from: try self.size(), to: size, by: Self.pacedBytes) {
      let end = min(size, start + Self.pacedBytes)
      for position in stride(from: start, to: end, by: Self.folioBytes) {
        let count = min(Self.folioBytes, end - position)
        try write([Self.zeros.getSlice(at: 0, length: count)!], at: position)
      }
      try pace(end - start, at: start)
    }
  }

  func allocate(to size: Int) throws(DiskError) {
    let code = posix_fallocate(descriptor, 0, size)
    guard code == 0 else { throw DiskError("fallocate", path, code) }
  }

  /// Linux grants a write lease only to a file's sole descriptor.
  func hasNoOtherReference() -> Bool {
    // Glibc does not export F_SETSIG and F_SETLEASE.
    let (setSignal, setLease): (CInt, CInt) = (10, 1024)
    var status = stat()
    guard fstat(descriptor, &status) == 0, status.st_nlink == 0,
      Self.opensInProgress.load(ordering: .sequentiallyConsistent) == 0,
      // A broken lease would otherwise raise SIGIO, which ends the process. SIGURG is ignored.
      fcntl(descriptor, setSignal, SIGURG) == 0, fcntl(descriptor, setLease, F_WRLCK) == 0
    else { return false }
    return fcntl(descriptor, setLease, F_UNLCK) == 0
  }

  func close() { _ = Glibc.close(descriptor) }
}

/// Has its own descriptor, because Linux reports a write error once per open file (errseq_t, for `syncfs` since 5.8).
/// With a shared descriptor, only the first lane would see the error.
private final class PosixSyncBarrier: SyncBarrier {
  private let descriptor: CInt

  init(descriptor: CInt) { self.descriptor = descriptor }
  deinit { _ = Glibc.close(descriptor) }

  func syncAll() throws(DiskError) {
    let descriptor = descriptor
    guard millrace_syncfs(descriptor) == 0 else { throw DiskError("syncfs", ".", errno) }
  }
}

/// Makes a system call, and retries it on EINTR.
private func call(_ operation: String, _ path: String, _ body: () -> CInt) throws(DiskError) -> CInt
{
  while true {
    let result = body()
    if result >= 0 { return result }
    if errno != EINTR { throw DiskError(operation, path, errno) }
  }
}

extension DiskError {
  fileprivate init(_ operation: String, _ path: String, _ code: CInt) {
    let kind: Kind =
      switch code {
      case ENOENT: .notFound
      case ENOSPC, EDQUOT: .full
      case EIO: .inputOutput
      default: .other
      }
    self.init(kind, operation: operation, path: path, code: code)
  }
}
