// Manages the private temporary directory of a run, which holds the program's input files.
import Glibc
import NIOCore
import Wire

package struct RunFolder {
  private static let prefix = "millrace-run-"

  let path: String
  /// A descriptor that holds the directory's lock while it is in use, first in the server and then in the guard.
  let lock: CInt

  /// Creates and locks a new directory in `parent`.
  init(in parent: String) throws(SystemCallError) {
    while true {
      var template = Array("\(parent)/\(Self.prefix)XXXXXX".utf8CString)
      guard mkdtemp(&template) != nil else {
        throw SystemCallError("create a directory in \(parent)")
      }
      // The program has a different working directory than the server.
      let path = SmallFile.absolutePath(
        template.withUnsafeBufferPointer { String(cString: $0.baseAddress!) })
      let lock = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
      var status = stat()
      // Another server that is starting can remove the directory as a leftover before it is locked.
      if lock >= 0, flock(lock, LOCK_EX | LOCK_NB) == 0, fstat(lock, &status) == 0,
        status.st_nlink > 0
      {
        self.path = path
        self.lock = lock
        return
      }
      let failure = SystemCallError("lock \(path)")
      if lock >= 0 { close(lock) }
      guard failure.code == ENOENT || failure.code == EWOULDBLOCK || failure.code == 0 else {
        throw failure
      }
    }
  }

  /// Whether `path` has the name of a run directory.
  package static func isRun(_ path: String) -> Bool {
    path.split(separator: "/").last?.hasPrefix(prefix) == true
  }

  static func write(
    _ contents: ByteBuffer, to path: String, mode: mode_t
  ) throws(SystemCallError) {
    let file = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, mode)
    guard file >= 0 else { throw SystemCallError("create \(path)") }
    defer { close(file) }
    // Override the server's restrictive umask.
    guard fchmod(file, mode) == 0 else { throw SystemCallError("create \(path)") }
    var rest = contents
    while rest.readableBytes > 0 {
      let count = rest.withUnsafeReadableBytes { Glibc.write(file, $0.baseAddress, $0.count) }
      if count < 0, errno == EINTR { continue }
      guard count > 0 else { throw SystemCallError("write \(path)") }
      rest.moveReaderIndex(forwardBy: count)
    }
  }

  /// Removes `path` recursively and ignores errors.
  package static func remove(_ path: String) {
    if unlink(path) == 0 || errno == ENOENT { return }
    for name in FolderNames.all(in: path) { remove("\(path)/\(name)") }
    rmdir(path)
  }

  /// Removes the unlocked run directories in `parent` and kills their remaining processes. Such directories are left
  /// when both the guard and the server were killed.
  static func removeLeftovers(in parent: String) {
    for name in FolderNames.all(in: parent) where name.hasPrefix(prefix) {
      let path = SmallFile.absolutePath("\(parent)/\(name)")
      let lock = open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC)
      guard lock >= 0 else { continue }
      if flock(lock, LOCK_EX | LOCK_NB) == 0 {
        for process in ProcessTree.marked(by: path) { kill(process, SIGKILL) }
        remove(path)
      }
      close(lock)
    }
  }
}

enum FolderNames {
  /// Lists the directory at `path`. Returns an empty array if it cannot be read.
  static func all(in path: String) -> [String] {
    guard let folder = opendir(path) else { return [] }
    defer { closedir(folder) }
    var names: [String] = []
    while let entry = readdir(folder) {
      let name = withUnsafePointer(to: &entry.pointee.d_name) {
        $0.withMemoryRebound(to: CChar.self, capacity: 256) { String(cString: $0) }
      }
      if name != ".", name != ".." { names.append(name) }
    }
    return names
  }
}

/// A failed system call.
struct SystemCallError: Error, Equatable {
  /// The operation, phrased to follow "cannot".
  let attempt: String
  let code: CInt

  /// Reads `errno` by default, so create the error immediately after the call.
  init(_ attempt: String, code: CInt = errno) {
    self.attempt = attempt
    self.code = code
  }

  var message: String { "cannot \(attempt): \(String(cString: strerror(code)))" }
}
