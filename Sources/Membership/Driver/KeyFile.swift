// The key file: one base64 key per line, primary key first, accessible only to its owner.
import Glibc
import Wire

package enum KeyFileFault: Error, Equatable, CustomStringConvertible {
  case system(operation: String, code: CInt)
  /// Users other than the owner can access the file.
  case exposed(mode: UInt32)
  case tooLarge
  /// A line is not a valid key. The error omits the line's text, which may be secret.
  case badLine(number: Int)
  /// The file has no keys, too many keys or a duplicate key.
  case badCount(keys: Int)

  package var description: String {
    switch self {
    case .system(let operation, let code): "\(operation): \(String(cString: strerror(code)))"
    case .exposed(let mode):
      "its mode is 0\(String(mode, radix: 8)), so users other than its owner can access the keys"
    case .tooLarge: "the file is too large to be a key file"
    case .badLine(let number):
      "line \(number) is not a valid key: expected \(MemberKey.byteCount) bytes in base64 (44 "
        + "characters)"
    case .badCount(let keys):
      keys == 0
        ? "the file contains no keys"
        : "the file contains too many keys or a duplicate key (\(keys) in total)"
    }
  }
}

/// Reads and writes a key file. Errors never include secrets.
package struct KeyFile: Sendable {
  package let path: String
  static let bytesMax = 16 << 10

  package init(_ path: String) { self.path = path }

  package func read() throws(KeyFileFault) -> Keyring {
    let bytes: [UInt8]
    do throws(PrivateFileFault) {
      bytes = try SmallFile.readPrivate(path, bytesMax: Self.bytesMax)
    } catch {
      switch error {
      case .file(let fault): throw KeyFileFault(fault)
      case .exposed(let mode): throw .exposed(mode: mode)
      }
    }
    return try Self.parse(bytes)
  }

  /// Skips empty lines and lines that start with #.
  static func parse(_ bytes: [UInt8]) throws(KeyFileFault) -> Keyring {
    var keys: [MemberKey] = []
    for (number, text) in SmallFile.lines(of: bytes) {
      guard let key = MemberKey(base64: text) else { throw .badLine(number: number) }
      keys.append(key)
    }
    guard let keyring = Keyring(keys) else { throw .badCount(keys: keys.count) }
    return keyring
  }

  /// Replaces the file atomically, so a concurrent reader sees either the old keys or the new keys.
  package func write(_ keyring: Keyring) throws(KeyFileFault) {
    do throws(FileFault) {
      // The process ID keeps the temporary files of concurrent commands separate. The last rename wins.
      try SmallFile.replace(
        path, with: Self.text(keyring).utf8, mode: 0o600, suffix: ".new-\(getpid())")
    } catch {
      throw KeyFileFault(error)
    }
  }

  /// Creates the file, and fails if it already exists.
  package func create(_ keyring: Keyring) throws(KeyFileFault) {
    do throws(FileFault) {
      try SmallFile.create(path, with: Self.text(keyring).utf8, mode: 0o600)
    } catch {
      throw KeyFileFault(error)
    }
  }

  private static func text(_ keyring: Keyring) -> String {
    keyring.keys.map { $0.text + "\n" }.joined()
  }

  /// A value for change detection, which differs whenever the file is modified or replaced. It is not for storage.
  package struct Mark: Equatable, Sendable {
    var file: UInt64
    var bytes: Int64
    var seconds: Int64
    var nanoseconds: Int64
  }

  package var mark: Mark? {
    var status = stat()
    guard stat(path, &status) == 0 else { return nil }
    return Mark(
      file: UInt64(status.st_ino), bytes: Int64(status.st_size),
      seconds: Int64(status.st_ctim.tv_sec), nanoseconds: Int64(status.st_ctim.tv_nsec))
  }
}

extension KeyFileFault {
  fileprivate init(_ fault: FileFault) {
    switch fault {
    case .system(let operation, let code): self = .system(operation: operation, code: code)
    case .tooLarge: self = .tooLarge
    }
  }
}
