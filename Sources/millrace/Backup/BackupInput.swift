// Opens the archive for `millrace restore`, and decompresses it if it is gzip.
import Glibc
import Synchronization
import Wire

final class BackupInput: Sendable {
  struct Failure: Error { let reason: String }

  private static let gzipMagic: [UInt8] = [0x1f, 0x8b]
  /// The formats that are recognized but not supported, with the command that decompresses each.
  private static let otherFormats: [(magic: [UInt8], name: String, command: String)] = [
    ([0x28, 0xb5, 0x2f, 0xfd], "zstd", "zstd -dc"), ([0x50, 0x2a, 0x4d, 0x18], "zstd", "zstd -dc"),
    ([0xfd, 0x37, 0x7a, 0x58], "xz", "xz -dc"), ([0x42, 0x5a, 0x68], "bzip2", "bzip2 -dc"),
    ([0x04, 0x22, 0x4d, 0x18], "lz4", "lz4 -dc"), ([0x50, 0x4b, 0x03, 0x04], "ZIP", "unzip -p"),
  ]

  /// Delivers the uncompressed archive from its first byte.
  let descriptor: CInt
  /// The size of the uncompressed archive, if it is known.
  let size: Int?
  private let readError = Mutex<String?>(nil)

  /// Why `descriptor` ended early, if the archive could not be read or decompressed.
  var failure: String? { readError.withLock { $0 } }

  /// - Parameter path: a file or pipe, or `-` for standard input.
  init(_ path: String) throws(Failure) {
    let file = path == "-" ? STDIN_FILENO : open(path, O_RDONLY | O_CLOEXEC)
    var head: [UInt8] = []
    while head.count < 4 {
      guard file >= 0, let bytes = Self.read(file, count: 4 - head.count) else {
        throw Failure(reason: "cannot read \(path): \(String(cString: strerror(errno)))")
      }
      if bytes.isEmpty { break }
      head += bytes
    }
    if let format = Self.otherFormats.first(where: { head.starts(with: $0.magic) }) {
      throw Failure(
        reason: """
          \(path == "-" ? "the archive" : path) is compressed with \(format.name).
          Nothing was restored. Decompress it through a pipe: \(format.command) ARCHIVE | \
          millrace restore - --data DIR
          """)
    }
    let isGzip = head.starts(with: Self.gzipMagic)
    var status = stat()
    if !isGzip, fstat(file, &status) == 0, status.st_mode & S_IFMT == S_IFREG,
      lseek(file, -head.count, SEEK_CUR) >= 0
    {
      (descriptor, size) = (file, Int(status.st_size))
      return
    }
    // The restorer reads from a descriptor, so a task feeds it through a pipe, starting with the bytes read above.
    var ends: [CInt] = [-1, -1]
    guard pipe(&ends) == 0 else {
      throw Failure(reason: "cannot create a pipe: \(String(cString: strerror(errno)))")
    }
    (descriptor, size) = (ends[0], nil)
    Task.detached { [head, output = ends[1]] in
      let error = Self.feed(head, from: file, to: output, isGzip ? Gunzip() : nil)
      self.readError.withLock { $0 = error }
      close(output)
    }
  }

  /// - Returns: the reason why the input could not be read to its end.
  private static func feed(_ head: [UInt8], from input: CInt, to output: CInt, _ gunzip: Gunzip?)
    -> String?
  {
    var chunk = head
    var inflated = [UInt8](repeating: 0, count: 256 << 10)
    while !chunk.isEmpty {
      if let gunzip {
        chunk.withUnsafeBytes { gunzip.give($0) }
        while !gunzip.isHungry {
          guard let count = inflated.withUnsafeMutableBytes({ try? gunzip.open(into: $0) }) else {
            return "its gzip data is corrupt"
          }
          write(inflated[..<count], to: output)
        }
      } else {
        write(chunk[...], to: output)
      }
      guard let next = read(input, count: 256 << 10) else {
        return String(cString: strerror(errno))
      }
      chunk = next
    }
    return nil
  }

  /// Returns an empty array at the end of the file, and nil after an error.
  private static func read(_ file: CInt, count: Int) -> [UInt8]? {
    var bytes = [UInt8](repeating: 0, count: count)
    while true {
      let received = Glibc.read(file, &bytes, count)
      if received >= 0 { return Array(bytes[..<received]) }
      if errno != EINTR { return nil }
    }
  }

  /// The read end stays open until the process exits, so only a signal can make a write fail.
  private static func write(_ bytes: ArraySlice<UInt8>, to pipe: CInt) {
    var rest = bytes
    while !rest.isEmpty {
      let count = rest.withUnsafeBytes { Glibc.write(pipe, $0.baseAddress, $0.count) }
      guard count >= 0 || errno == EINTR else { return }
      rest = rest.dropFirst(max(0, count))
    }
  }
}
