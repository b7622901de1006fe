// Provides a temporary directory that is removed after the test.
import Glibc
import Wire

final class FilesDirectory {
  let path: String

  init() {
    var template = Array("/tmp/millrace-io-XXXXXX".utf8CString)
    guard let made = mkdtemp(&template) else { preconditionFailure("no directory: errno \(errno)") }
    path = String(cString: made)
  }

  private var names: Set<String> = []

  deinit {
    for name in names { unlink("\(path)/\(name)") }
    rmdir(path)
  }

  /// Returns the path of a file in the directory, and registers the file for removal.
  func file(_ name: String) -> String {
    names.insert(name)
    return "\(path)/\(name)"
  }

  func write(_ name: String, _ text: String, mode: mode_t = 0o600) throws {
    try SmallFile.replace(file(name), with: text.utf8, mode: mode)
  }
}
