// The files of the web console that are embedded in the binary, with their types, ETags and compressed forms.
import CDocuments
import NIOCore
import Wire

struct ConsoleFile: Sendable {
  let contentType: String
  let plain: ByteBuffer
  let compressed: ByteBuffer
  /// A hash of the content. The ETag is weak, because it stands for both encodings.
  let opaqueTag: String

  /// All files by their path below `Sources/Console`, and the TypeScript client as `millrace.js`. They are compressed
  /// once, at the first request for any of them.
  static let all: [String: ConsoleFile] = {
    var files: [String: ConsoleFile] = [:]
    var entry: UnsafePointer<millrace_console_file> = millrace_console_files
    while let path = entry.pointee.path.map({ String(cString: $0) }) {
      files[path] = ConsoleFile(path: path, text: String(cString: entry.pointee.text))
      entry += 1
    }
    return files
  }()

  private init(path: String, text: String) {
    contentType =
      switch path.split(separator: ".").last {
      case "html": "text/html; charset=utf-8"
      case "css": "text/css; charset=utf-8"
      case "js": "text/javascript; charset=utf-8"
      case "svg": "image/svg+xml"
      default: preconditionFailure("the console file \(path) has no known content type")
      }
    plain = ByteBuffer(string: text)
    compressed = Gzip.deflate(plain)
    let digest = plain.withUnsafeReadableBytes(Digest.sha256)
    opaqueTag = "\"\(digest.withUnsafeBytes { Base64.encode($0) }.prefix(22))\""
  }
}

extension millrace_document {
  var bytes: UnsafeRawBufferPointer { UnsafeRawBufferPointer(start: start, count: count) }
}
