// Names, lists and removes the state files of continuous queries and views.
import Glibc

/// `path` must belong to this server alone. It exists only after a session has needed it.
struct StateDirectory: Sendable {
  private static let suffix = ".db"
  /// The name of a lasting state cannot contain a dot.
  private static let temporaryPrefix = "temporary."

  let path: String

  static func isValid(name: String) -> Bool {
    (1...200).contains(name.utf8.count)
      && name.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || $0 == "-" || $0 == "_") }
  }

  static func file(named name: String) -> String { name + suffix }
  static func temporaryFile(session: Int) -> String { "\(temporaryPrefix)\(session)\(suffix)" }

  func create() { mkdir(path, 0o700) }

  var stateNames: [String] {
    WorkerDirectories.names(in: path).filter { $0.hasSuffix(Self.suffix) }
      .map { String($0.dropLast(Self.suffix.count)) }.filter(Self.isValid).sorted()
  }

  func remove(file: String) { ContinuousEngine.removeFiles(at: "\(path)/\(file)") }

  /// Makes removals durable, so that a file with erased data does not return after a power failure.
  func sync() {
    let descriptor = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
    guard descriptor >= 0 else { return }
    fsync(descriptor)
    close(descriptor)
  }

  func removeTemporaryFiles() {
    for name in WorkerDirectories.names(in: path) where name.hasPrefix(Self.temporaryPrefix) {
      unlink("\(path)/\(name)")
    }
  }
}
