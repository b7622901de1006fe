// Reads a file or a pipe in chunks without blocking, and decompresses gzip.
import Glibc
import Wire

package final class InputBytes {
  enum Chunk {
    case bytes([UInt8])
    /// A pipe has no data now.
    case wouldBlock
    case ended
  }

  private static let chunkBytes = 512 << 10

  /// The name of the input in messages.
  let name: String
  package let descriptor: CInt
  let isRegularFile: Bool
  /// The bytes read so far, before decompression.
  private(set) var bytesRead = 0

  private var gunzip: Gunzip?
  private var isAtEnd = false
  /// The first bytes, which are held back until they identify the file type. Nil afterwards.
  private var prefix: [UInt8]?

  /// - Parameters:
  ///   - path: `-` is standard input.
  ///   - isText: Whether to decompress gzip and reject well-known binary formats. The first chunk of text has at
  ///     least four bytes, unless the input or its first line is shorter.
  init(_ path: String, isText: Bool) throws(CommandError) {
    name = Self.name(of: path)
    prefix = isText ? [] : nil
    descriptor = path == "-" ? STDIN_FILENO : open(path, O_RDONLY | O_CLOEXEC)
    var status = stat()
    guard descriptor >= 0, fstat(descriptor, &status) == 0 else { throw Self.readError(name) }
    guard status.st_mode & S_IFMT != S_IFDIR else {
      throw CommandError(
        "\(path) is a directory", hint: "Specify the files in it: \(path)/*",
        code: ExitCodes.noInput)
    }
    isRegularFile = status.st_mode & S_IFMT == S_IFREG
  }

  deinit { if descriptor != STDIN_FILENO { close(descriptor) } }

  static func name(of path: String) -> String { path == "-" ? "standard input" : path }

  /// Describes the current `errno`.
  package static func readError(_ name: String) -> CommandError {
    CommandError(
      "cannot read \(name): \(String(cString: strerror(errno)))", code: ExitCodes.noInput)
  }

  func next() throws(CommandError) -> Chunk {
    while var start = prefix {
      switch try nextDecompressed() {
      case .wouldBlock: return .wouldBlock
      case .ended: break
      case .bytes(let bytes):
        start += bytes
        prefix = start
        let isShortLine = start.last == .lineFeed && start.allSatisfy { (1..<0x80).contains($0) }
        if start.count < 4, !isShortLine { continue }
      }
      if gunzip == nil, start.starts(with: [0x1f, 0x8b]) {
        gunzip = Gunzip()
        start.withUnsafeBytes { gunzip?.give($0) }
        prefix = []
        continue
      }
      if let (kind, hint) = Self.binaryFormat(of: start) {
        throw CommandError(
          "\(name) is \(kind)", hint: "\(hint)\nTo append the file as one record, use --binary.",
          code: ExitCodes.badInput)
      }
      prefix = nil
      return .bytes(start)
    }
    return try nextDecompressed()
  }

  private func nextDecompressed() throws(CommandError) -> Chunk {
    guard let gunzip else { return try read() }
    while gunzip.isHungry {
      switch try read() {
      case .bytes(let bytes): bytes.withUnsafeBytes { gunzip.give($0) }
      case .wouldBlock: return .wouldBlock
      case .ended:
        if gunzip.isWhole { return .ended }
        throw CommandError("\(name): the compressed file is truncated", code: ExitCodes.badInput)
      }
    }
    var bytes = [UInt8](repeating: 0, count: Self.chunkBytes)
    guard let count = bytes.withUnsafeMutableBytes({ try? gunzip.open(into: $0) }) else {
      throw CommandError("\(name) is corrupt and cannot be decompressed", code: ExitCodes.badInput)
    }
    bytes.removeLast(bytes.count - count)
    return .bytes(bytes)
  }

  private func read() throws(CommandError) -> Chunk {
    if isAtEnd { return .ended }
    var request = pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0)
    guard isRegularFile || poll(&request, 1, 0) > 0 else { return .wouldBlock }
    var result = 0
    let bytes = [UInt8](unsafeUninitializedCapacity: Self.chunkBytes) { buffer, count in
      repeat {
        result = Glibc.read(descriptor, buffer.baseAddress, Self.chunkBytes)
      } while result < 0 && errno == EINTR
      count = max(0, result)
    }
    guard result >= 0 else { throw Self.readError(name) }
    bytesRead += result
    isAtEnd = result == 0
    return isAtEnd ? .ended : .bytes(bytes)
  }

  /// Identifies a format that cannot be read as text, and says how to convert it.
  private static func binaryFormat(of bytes: [UInt8]) -> (kind: String, hint: String)? {
    func compressed(_ name: String, _ tool: String) -> (String, String) {
      ("compressed with \(name)", "Decompress it in a pipe: \(tool) FILE | millrace append STREAM")
    }
    switch Array(bytes.prefix(4)) {
    case [0x50, 0x4b, 3, 4]:
      return (
        "a ZIP archive or a spreadsheet",
        "Export the spreadsheet as CSV, or extract the archive first."
      )
    case [0xd0, 0xcf, 0x11, 0xe0]:
      return ("a spreadsheet in a legacy binary format", "Export the spreadsheet as CSV.")
    case [0x28, 0xb5, 0x2f, 0xfd]: return compressed("zstd", "zstdcat")
    case [0xfd, 0x37, 0x7a, 0x58]: return compressed("xz", "xzcat")
    case [0xff, 0xfe, 0, 0], [0, 0, 0xfe, 0xff]:
      return ("encoded as UTF-32", "Convert it first: iconv -f UTF-32 -t UTF-8 FILE")
    default: break
    }
    // These two signatures are printable, so the bytes after them must match too.
    if bytes.starts(with: "BZh".utf8), bytes.dropFirst(4).starts(with: "1AY&SY".utf8) {
      return compressed("bzip2", "bzcat")
    }
    if bytes.starts(with: "PAR1\u{15}".utf8) {
      return ("a Parquet file", "Convert it to NDJSON or CSV first.")
    }
    return nil
  }
}
