// Caches connector specifications across server restarts, because running `spec` takes seconds.
import Glibc
import Wire

/// Stores one file per type, `{"program":…,"spec":…}`. A corrupt or outdated file counts as a miss.
package struct SpecificationCache: Sendable {
  private static let bytesMax = 8 << 20
  private let directory: String

  /// - Parameter directory: Created if it does not exist.
  package init(directory: String) { self.directory = directory }

  /// Returns the cached `spec` if the type's program is unchanged.
  func spec(of type: ConnectorType) -> JSONValue? {
    guard let program = Self.mark(of: type),
      let bytes = try? SmallFile.read(path(of: type), bytesMax: Self.bytesMax),
      let kept = try? JSONValue.parse(String(decoding: bytes, as: UTF8.self)),
      kept["program"]?.asString == program
    else { return nil }
    return kept["spec"]
  }

  /// Stores `spec` and ignores errors.
  func keep(_ spec: JSONValue, of type: ConnectorType) {
    guard let program = Self.mark(of: type) else { return }
    _ = mkdir(directory, 0o700)
    let kept: JSONValue = ["program": .string(program), "spec": spec]
    try? SmallFile.replace(path(of: type), with: kept.text().utf8, mode: 0o600)
  }

  private func path(of type: ConnectorType) -> String { "\(directory)/\(type.name).json" }

  /// Fingerprints a program by its arguments, its environment, and the size and modification time of the files that it
  /// names. Returns nil for an image, whose name does not identify its contents.
  private static func mark(of type: ConnectorType) -> String? {
    guard case .command(let words) = type.program else { return nil }
    var parts = words
    for word in words {
      var status = stat()
      guard stat(word, &status) == 0 else { continue }
      parts.append("\(status.st_size)@\(status.st_mtim.tv_sec).\(status.st_mtim.tv_nsec)")
    }
    parts += type.environment.map { "\($0.name)=\($0.value)" }
    return JSONValue.array(parts.map { .string($0) }).text()
  }
}
