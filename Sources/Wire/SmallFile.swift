// Reads small files and replaces them atomically.
import Glibc

public enum FileFault: Error, Equatable {
  case system(operation: String, code: CInt)
  case tooLarge
}

public enum PrivateFileFault: Error, Equatable {
  case file(FileFault)
  /// Users other than the owner have access to the file.
  case exposed(mode: UInt32)
}

public enum SmallFile {
  public static func read(_ path: String, bytesMax: Int) throws(FileFault) -> [UInt8] {
    let descriptor = open(path, O_RDONLY | O_CLOEXEC)
    guard descriptor >= 0 else { throw .system(operation: "open", code: errno) }
    defer { close(descriptor) }
    return try read(descriptor, bytesMax: bytesMax)
  }

  /// Reads a file in /proc. Returns an empty string if that fails, as it does once the process has exited.
  package static func procText(_ path: String) -> String {
    String(decoding: (try? read(path, bytesMax: .max)) ?? [], as: UTF8.self)
  }

  /// Resolves `path` and its symbolic links. Returns it unchanged if it does not exist.
  package static func absolutePath(_ path: String) -> String {
    guard let resolved = realpath(path, nil) else { return path }
    defer { free(resolved) }
    return String(cString: resolved)
  }

  /// Reads a file that contains secrets. Throws if users other than its owner have access to it.
  public static func readPrivate(
    _ path: String, bytesMax: Int
  ) throws(PrivateFileFault) -> [UInt8] {
    let descriptor = open(path, O_RDONLY | O_CLOEXEC)
    guard descriptor >= 0 else { throw .file(.system(operation: "open", code: errno)) }
    defer { close(descriptor) }
    var status = stat()
    guard fstat(descriptor, &status) == 0 else {
      throw .file(.system(operation: "fstat", code: errno))
    }
    guard status.st_mode & 0o077 == 0 else {
      throw .exposed(mode: UInt32(status.st_mode & 0o777))
    }
    do throws(FileFault) {
      return try read(descriptor, bytesMax: bytesMax)
    } catch {
      throw .file(error)
    }
  }

  private static func read(_ descriptor: CInt, bytesMax: Int) throws(FileFault) -> [UInt8] {
    var bytes: [UInt8] = []
    var chunk = [UInt8](repeating: 0, count: 16 << 10)
    while true {
      let count = Glibc.read(descriptor, &chunk, chunk.count)
      if count < 0, errno == EINTR { continue }
      guard count >= 0 else { throw .system(operation: "read", code: errno) }
      if count == 0 { return bytes }
      bytes += chunk[..<count]
      guard bytes.count <= bytesMax else { throw .tooLarge }
    }
  }

  /// Returns the lines without their whitespace, numbered from 1. Blank lines and lines that start with `#` are
  /// omitted.
  public static func lines(of bytes: [UInt8]) -> [(number: Int, text: String)] {
    bytes.split(separator: UInt8(ascii: "\n"), omittingEmptySubsequences: false).enumerated()
      .compactMap { index, line in
        let text = line.filter { !" \t\r".utf8.contains($0) }
        guard let first = text.first, first != UInt8(ascii: "#") else { return nil }
        return (index + 1, String(decoding: text, as: UTF8.self))
      }
  }

  /// Writes and syncs a temporary file named with `suffix`, and renames it to `path`. A crash leaves either the old
  /// file or the new one.
  public static func replace(
    _ path: String, with bytes: some Sequence<UInt8>, mode: mode_t, suffix: String = ".new"
  ) throws(FileFault) {
    let temporary = path + suffix
    // Never write to an existing file: a crash may have left it, or an attacker may have created it to read the data.
    unlink(temporary)
    try write(temporary, bytes, mode: mode)
    do throws(FileFault) {
      try check("rename", rename(temporary, path))
    } catch {
      unlink(temporary)
      throw error
    }
    try syncDirectory(of: path)
  }

  /// Creates a new file. Fails if `path` exists. The file gets its name only when it is complete, so neither another
  /// process nor a restart after a crash finds a part of it.
  public static func create(_ path: String, with bytes: some Sequence<UInt8>, mode: mode_t)
    throws(FileFault)
  {
    let temporary = "\(path).\(UInt64.random(in: 0 ... .max)).new"
    try write(temporary, bytes, mode: mode)
    defer { unlink(temporary) }
    try check("create", link(temporary, path))
    try syncDirectory(of: path)
  }

  /// Creates and syncs a new file, and removes it if that fails.
  private static func write(
    _ path: String, _ bytes: some Sequence<UInt8>, mode: mode_t
  ) throws(FileFault) {
    let descriptor = open(path, O_WRONLY | O_CLOEXEC | O_CREAT | O_EXCL | O_NOFOLLOW, mode)
    try check("open", descriptor)
    defer { close(descriptor) }
    do throws(FileFault) {
      try write(descriptor, bytes)
      try check("fsync", fsync(descriptor))
    } catch {
      unlink(path)
      throw error
    }
  }

  private static func write(
    _ descriptor: CInt, _ bytes: some Sequence<UInt8>
  ) throws(FileFault) {
    var remaining = Array(bytes)[...]
    while !remaining.isEmpty {
      let count = remaining.withUnsafeBytes { Glibc.write(descriptor, $0.baseAddress, $0.count) }
      if count < 0, errno == EINTR { continue }
      // A write that makes no progress and reports no error must not be retried forever.
      guard count > 0 else { throw .system(operation: "write", code: count == 0 ? EIO : errno) }
      remaining = remaining.dropFirst(count)
    }
  }

  /// Runs `body` under an exclusive lock, so that concurrent updates of the file are not lost. The lock is on the
  /// directory, because the file itself is replaced.
  public static func whileLocked<Failure: Error>(
    _ path: String, _ body: () throws(Failure) -> Void
  ) throws(Failure) {
    let directory = openDirectory(of: path)
    defer { close(directory) }
    // Locking fails on some file systems and in an unreadable directory. `body` then reports any real problem.
    flock(directory, LOCK_EX)
    try body()
  }

  private static func syncDirectory(of path: String) throws(FileFault) {
    let directory = openDirectory(of: path)
    try check("open", directory)
    defer { close(directory) }
    try check("fsync", fsync(directory))
  }

  private static func openDirectory(of path: String) -> CInt {
    let slash = path.lastIndex(of: "/")
    let parent = slash.map { $0 == path.startIndex ? "/" : String(path[..<$0]) } ?? "."
    return open(parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
  }

  private static func check(_ operation: String, _ result: CInt) throws(FileFault) {
    guard result >= 0 else { throw .system(operation: operation, code: errno) }
  }
}
