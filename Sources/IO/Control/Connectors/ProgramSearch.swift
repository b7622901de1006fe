// Locates a type's executable when the type is loaded.
import Glibc

struct ProgramSearch {
  /// The absolute directory against which relative paths are resolved.
  let directory: String
  /// Colon-separated directories, as in PATH.
  let searchPath: String

  enum Found: Equatable {
    case program(path: String)
    /// No usable program was found.
    case nothing(reason: String)
  }

  /// Treats a name with a slash as a path, and looks up any other name in `searchPath`.
  func find(_ name: String) -> Found {
    if name.contains("/") {
      let path = name.hasPrefix("/") ? name : "\(directory)/\(name)"
      return Self.failure(of: path).map { .nothing(reason: "\(path) \($0)") }
        ?? .program(path: path)
    }
    for entry in searchPath.split(separator: ":") where entry.hasPrefix("/") {
      let path = "\(entry)/\(name)"
      if Self.failure(of: path) == nil { return .program(path: path) }
    }
    return .nothing(reason: "the program \(name) was not found in PATH (\"\(searchPath)\")")
  }

  private static func failure(of path: String) -> String? {
    var status = stat()
    guard stat(path, &status) == 0 else {
      return "cannot be found: \(String(cString: strerror(errno)))"
    }
    guard status.st_mode & S_IFMT == S_IFREG else { return "is not a regular file" }
    return access(path, X_OK) == 0 ? nil : "is not executable by this user"
  }
}
