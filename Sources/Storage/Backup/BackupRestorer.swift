// Restores a data directory from a backup archive.
import Glibc
import NIOCore
import Wire

/// Why an archive was not restored. Nothing of the archive is left in the directory.
package enum RestoreFailure: Error, Sendable, Equatable {
  case directory(StoreOpenError)
  case notEmpty
  /// The archive is truncated after this many bytes.
  case cutOff(bytes: Int)
  /// The archive has content at this position that no backup contains.
  case foreign(byte: Int)
  /// The archive does not match its checksum.
  case damaged
  case unreadable(String)
}

package struct BackupRestorer {
  /// An empty file that tells the next server on this directory that it was restored. That server removes it.
  package static let restoredMarker = "restored"
  private static let chunkBytes = 1 << 20

  private let archive: CInt
  private let directory: RestoredDirectory
  private let progress: (Int) -> Void
  /// The checksum of the bytes read so far.
  package private(set) var checksum: UInt32 = 0
  package private(set) var bytes = 0
  /// The time of the backup's snapshot.
  package private(set) var time = Timestamp(milliseconds: 0)

  /// - Parameter archive: the descriptor of a file or pipe.
  /// - Parameter progress: called with the total number of bytes read so far.
  package init(
    _ archive: CInt, to directory: String, progress: @escaping (Int) -> Void
  ) throws(RestoreFailure) {
    self.archive = archive
    self.progress = progress
    self.directory = try RestoredDirectory(directory)
  }

  /// On return, the files are durable, and await `RestoredDirectory.finish`. After an error, they are removed.
  package mutating func run() throws(RestoreFailure) {
    let directory = directory
    try directory.fill {
      try directory.disk.open(RestoredDirectory.unpackedMarker, create: true).close()
      return try unpack()
    }
  }

  /// Extracts all files except the manifest, which it returns so that it can be written last.
  private mutating func unpack() throws -> ByteBuffer {
    var isChecked = false
    while true {
      let (start, before) = (bytes, checksum)
      let block = Array(try read(TarHeader.blockBytes).readableBytesView)
      guard let header = TarHeader(block) else { throw RestoreFailure.foreign(byte: start) }
      if header.kind == .extended {
        guard header.bytes <= 4096, !isChecked,
          let sum = ArchiveChecksum.read(String(buffer: try content(of: header)))
        else { throw RestoreFailure.foreign(byte: start) }
        guard sum == before else { throw RestoreFailure.damaged }
        isChecked = true
      } else if isChecked {
        guard header.name == StoreManifest.path, header.bytes <= 4096 else {
          throw RestoreFailure.foreign(byte: start)
        }
        time = header.time
        let manifest = try content(of: header)
        guard try read(2 * TarHeader.blockBytes).readableBytesView.allSatisfy({ $0 == 0 }) else {
          throw RestoreFailure.foreign(byte: start)
        }
        return manifest
      } else {
        guard header.kind == .file, Self.isAllowedPath(header.name) else {
          throw RestoreFailure.foreign(byte: start)
        }
        try unpack(header)
      }
    }
  }

  /// Whether a backup can contain this path. This keeps an archive from writing anywhere else.
  private static func isAllowedPath(_ name: String) -> Bool {
    let parts = name.split(separator: "/", omittingEmptySubsequences: false)
    func isNumber(_ text: Substring) -> Bool {
      !text.isEmpty && text.utf8.allSatisfy { $0 &- 48 < 10 }
    }
    switch parts.count {
    case 1: return ["catalog.db", "connector.key"].contains(name)
    case 3:
      return parts[0] == LaneFiles.root && isNumber(parts[1])
        && (["checkpoint.db", "log-files"].contains(parts[2])
          || LaneFiles.slot(String(parts[2])) != nil)
    case 4:
      let file = parts[3].split(separator: ".", omittingEmptySubsequences: false)
      return parts[0] == SegmentFiles.root && isNumber(parts[1]) && isNumber(parts[2])
        && file.count == 2 && isNumber(file[0]) && ["seg", "idx", "keys"].contains(file[1])
    default: return false
    }
  }

  private mutating func unpack(_ header: TarHeader) throws {
    if let slash = header.name.lastIndex(of: "/") {
      try directory.disk.createDirectory(String(header.name[..<slash]))
    }
    let file = try directory.disk.open(header.name, create: true)
    defer { file.close() }
    var position = 0
    while position < header.bytes {
      let chunk = try read(min(header.bytes - position, Self.chunkBytes))
      try file.write([chunk], at: position)
      position += chunk.readableBytes
    }
    _ = try read(TarHeader.padding(of: header.bytes))
  }

  private mutating func content(of header: TarHeader) throws(RestoreFailure) -> ByteBuffer {
    let content = try read(header.bytes)
    _ = try read(TarHeader.padding(of: header.bytes))
    return content
  }

  /// Reads exactly `count` bytes of the archive.
  private mutating func read(_ count: Int) throws(RestoreFailure) -> ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: count)
    while buffer.readableBytes < count {
      let missing = count - buffer.readableBytes
      let archive = archive
      let received = buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: missing) { space in
        max(0, Glibc.read(archive, space.baseAddress, missing))
      }
      if received == 0 { throw .cutOff(bytes: bytes + buffer.readableBytes) }
    }
    bytes += count
    checksum = buffer.readableBytesView.withUnsafeBytes {
      CRC32C.checksum($0, continuing: checksum)
    }
    progress(bytes)
    return buffer
  }
}
