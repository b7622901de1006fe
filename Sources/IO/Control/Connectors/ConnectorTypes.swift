// Loads the registered connector types from a directory that has one file for each.
import Glibc

/// An error in the connector types directory, as reported to the operator.
package struct ConnectorTypeError: Error, Equatable, Sendable, CustomStringConvertible {
  /// The path of the file.
  package var file: String
  /// The JSON pointer of the invalid field, or nil if the error concerns the entire file.
  package var field: String?
  package var reason: String
  package var hint: String

  package var description: String {
    "\(file)\(field.map { ", \($0)" } ?? ""): \(reason). \(hint)"
  }
}

/// All errors in the directory.
package struct ConnectorTypeErrors: Error, Equatable, Sendable, CustomStringConvertible {
  package var errors: [ConnectorTypeError]
  package var description: String { errors.map(\.description).joined(separator: "\n") }
}

package struct ConnectorTypes: Sendable {
  /// Sorted by name.
  package let all: [ConnectorType]
  /// The paths of ignored files that look like misnamed type definitions, such as `source-a.json.txt`.
  package let unread: [String]
  private(set) var origin: (directory: String, searchPath: String)?

  package static let none = ConnectorTypes([])

  package init(_ types: [ConnectorType], unread: [String] = []) {
    all = types.sorted { $0.name < $1.name }
    self.unread = unread
  }

  /// Reads every `NAME.json` in `directory`. Program names without a slash are looked up in this process's PATH.
  /// - Throws: All errors, so that an unusable type is found at startup.
  package init(directory: String) throws(ConnectorTypeErrors) {
    try self.init(
      directory: directory, searchPath: getenv("PATH").map { String(cString: $0) } ?? "")
  }

  init(directory: String, searchPath: String) throws(ConnectorTypeErrors) {
    self.init([])
    origin = (directory, searchPath)
    let errors = reload()
    guard errors.isEmpty else { throw ConnectorTypeErrors(errors: errors) }
  }

  /// Reads the directory again, and returns its errors. A type whose file has become invalid keeps its definition.
  mutating func reload() -> [ConnectorTypeError] {
    guard let origin else { return [] }
    do { return try read(origin.directory, searchPath: origin.searchPath) } catch {
      return error.errors
    }
  }

  private mutating func read(_ directory: String, searchPath: String) throws(ConnectorTypeErrors)
    -> [ConnectorTypeError]
  {
    // Connectors run in their own directories, so program paths must be absolute.
    guard let whole = realpath(directory, nil) else { throw Self.unreadable(directory, errno) }
    defer { free(whole) }
    let programs = ProgramSearch(directory: String(cString: whole), searchPath: searchPath)
    var types: [ConnectorType] = []
    var errors: [ConnectorTypeError] = []
    let files = try Self.files(of: directory)
    for file in files where file.lowercased().hasSuffix(Self.ending) {
      var reader = TypeFileReader(file: "\(directory)/\(file)", programs: programs)
      let name = String(file.dropLast(Self.ending.count))
      let read = reader.read(name: name)
      if let type = reader.errors.isEmpty ? read : self[name] {
        types.append(type)
      }
      errors += reader.errors
    }
    self = Self(types, unread: files.filter(Self.looksUnread).map { "\(directory)/\($0)" })
    origin = (directory, searchPath)
    return errors
  }

  package subscript(name: String) -> ConnectorType? { all.first { $0.name == name } }

  private static let ending = ".json"

  private static func looksUnread(_ file: String) -> Bool {
    let name = file.lowercased()
    return !name.hasSuffix(ending)
      && (name.contains(ending) || name.hasSuffix(".yaml") || name.hasSuffix(".yml"))
  }

  private static func files(of directory: String) throws(ConnectorTypeErrors) -> [String] {
    guard let listing = opendir(directory) else { throw unreadable(directory, errno) }
    defer { closedir(listing) }
    var files: [String] = []
    while let entry = readdir(listing) {
      let file = withUnsafeBytes(of: &entry.pointee.d_name) { bytes in
        String(decoding: bytes.prefix { $0 != 0 }, as: UTF8.self)
      }
      if !file.hasPrefix(".") { files.append(file) }
    }
    return files.sorted()
  }

  private static func unreadable(_ directory: String, _ code: CInt) -> ConnectorTypeErrors {
    ConnectorTypeErrors(errors: [
      ConnectorTypeError(
        file: directory, field: nil,
        reason: "the directory cannot be read: \(String(cString: strerror(code)))",
        hint: "Check the path and its read permissions.")
    ])
  }
}
