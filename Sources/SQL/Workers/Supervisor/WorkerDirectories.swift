// Creates and removes the private temporary directories of workers.
import Glibc

/// `root` must belong to this server alone. It exists only after a worker has needed a directory.
struct WorkerDirectories: Sendable {
  let root: String

  /// Returns nil if no directory can be created, for example on a full disk.
  func create() -> String? {
    mkdir(root, 0o700)
    var template = Array("\(root)/worker-XXXXXX".utf8CString)
    return template.withUnsafeMutableBufferPointer { name in
      name.baseAddress.flatMap { mkdtemp($0) }.map { String(cString: $0) }
    }
  }

  /// Removes a worker's directory and its files. Workers cannot create subdirectories.
  func remove(_ directory: String) {
    for name in Self.names(in: directory) { unlink("\(directory)/\(name)") }
    rmdir(directory)
  }

  /// Removes the directories of all workers. The root stays if it is a mount point or a symbolic link.
  func removeAll() {
    for name in Self.names(in: root) where name.hasPrefix("worker-") { remove("\(root)/\(name)") }
    rmdir(root)
  }

  static func names(in path: String) -> [String] {
    guard let directory = opendir(path) else { return [] }
    defer { closedir(directory) }
    var names: [String] = []
    while let entry = readdir(directory) {
      let name = withUnsafeBytes(of: &entry.pointee.d_name) { bytes in
        String(decoding: bytes.prefix { $0 != 0 }, as: UTF8.self)
      }
      if name != ".", name != ".." { names.append(name) }
    }
    return names
  }
}
