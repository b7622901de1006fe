// Reads environment variables and small text files without Foundation.
import Glibc
import Wire

enum Environment {
  static var all: [String: String] {
    var variables: [String: String] = [:]
    var next = environ
    while let entry = next.pointee {
      let text = String(cString: entry)
      if let sign = text.firstIndex(of: "=") {
        variables[String(text[..<sign])] = String(text[text.index(after: sign)...])
      }
      next += 1
    }
    return variables
  }

  /// Reads a UTF-8 file of at most `bytesMax` bytes.
  static func text(of path: String, bytesMax: Int = 1 << 20) -> Result<String, ReadError> {
    let descriptor = open(path, O_RDONLY | O_CLOEXEC)
    guard descriptor >= 0 else { return .failure(.system(errno)) }
    defer { close(descriptor) }
    var bytes: [UInt8] = []
    var chunk = [UInt8](repeating: 0, count: 64 << 10)
    while true {
      let count = read(descriptor, &chunk, chunk.count)
      if count < 0, errno == EINTR { continue }
      guard count >= 0 else { return .failure(.system(errno)) }
      if count == 0 { break }
      bytes += chunk[..<count]
      guard bytes.count <= bytesMax else { return .failure(.tooLarge(bytesMax: bytesMax)) }
    }
    guard let text = String(validating: bytes, as: UTF8.self) else { return .failure(.notUTF8) }
    return .success(text)
  }

  enum ReadError: Error, CustomStringConvertible {
    case system(CInt)
    case tooLarge(bytesMax: Int)
    case notUTF8
    var description: String {
      switch self {
      case .system(let code): String(cString: strerror(code))
      case .tooLarge(let bytesMax): "the file is larger than \(ByteCount.format(bytesMax))"
      case .notUTF8: "the file is not valid UTF-8"
      }
    }
  }
}
