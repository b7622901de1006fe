// Writes a backup as a tar archive of a data directory, which `tar x` can also restore.
//
// The manifest comes last, and a server rejects lanes without a manifest, so a truncated archive cannot be mistaken for
// a complete one. A pax comment before the manifest holds the checksum of all preceding bytes.
import CPlatform
import Glibc
import NIOCore
import Wire

/// A file of the archive, which is either on disk or in memory.
struct ArchiveMember {
  var name: String
  var bytes: Int
  var file: (any DiskFile)?
  var text = ByteBuffer()
}

extension ArchiveMember {
  init(_ text: ByteBuffer, as name: String) {
    self.init(name: name, bytes: text.readableBytes, text: text)
  }

  init(_ path: String, on disk: any Disk, as name: String) throws(DiskError) {
    let file = try disk.open(path, create: false)
    let bytes: Int
    do throws(DiskError) {
      bytes = try file.size()
    } catch {
      file.close()
      throw error
    }
    self.init(name: name, bytes: bytes, file: file)
  }
}

extension Disk {
  package func contents(of path: String) throws(DiskError) -> ByteBuffer {
    let file = try open(path, create: false)
    defer { file.close() }
    var bytes = ByteBuffer()
    _ = try file.read(at: 0, count: file.size(), into: &bytes)
    return bytes
  }
}

/// Supplies the files of an archive. The methods may block.
protocol ArchiveContents: AnyObject {
  var report: ([Corruption]) -> Void { get set }
  /// Returns nil once only the manifest is left.
  func nextMember() throws -> ArchiveMember?
  func manifest() throws -> ByteBuffer
  func close()
}

/// Generates the archive incrementally. Blocks.
final class ArchiveWriter {
  private let contents: any ArchiveContents
  private let time: Timestamp
  private let owner = TarOwner()
  private var isFinished = false
  private var member: ArchiveMember?
  private var position = 0
  private var checksum: UInt32 = 0
  private(set) var damaged: [String] = []
  private(set) var firstCorruption: Corruption?
  private let report: (Corruption) -> Void

  init(_ contents: any ArchiveContents, at time: Timestamp, report: @escaping (Corruption) -> Void)
  {
    self.contents = contents
    self.time = time
    self.report = report
    contents.report = { [unowned self] in recordCorruption($0) }
  }

  func recordCorruption(_ found: [Corruption]) {
    for corruption in found {
      if firstCorruption == nil { firstCorruption = corruption }
      if damaged.last != corruption.file { damaged.append(corruption.file) }
      report(corruption)
    }
  }

  func close() {
    member.take()?.file?.close()
    contents.close()
    isFinished = true
  }

  func write(into buffer: inout ByteBuffer, bytesMax: Int) throws(BackupFailure) {
    let end = buffer.writerIndex + bytesMax
    var summed = buffer.writerIndex
    func sum() {
      buffer.readableBytesView[summed...].withUnsafeBytes {
        checksum = CRC32C.checksum($0, continuing: checksum)
      }
      summed = buffer.writerIndex
    }
    do {
      while buffer.writerIndex < end, !isFinished {
        if member != nil {
          try copy(into: &buffer, bytesMax: end - buffer.writerIndex)
        } else if let next = try contents.nextMember() {
          member = next
          position = 0
          TarHeader(name: next.name, bytes: next.bytes, time: time, owner: owner).write(
            into: &buffer)
        } else {
          sum()
          isFinished = true
          try writeManifest(into: &buffer)
        }
      }
    } catch let error as DiskError {
      throw BackupFailure(error)
    } catch {
      throw error as? BackupFailure ?? .failed("\(error)")
    }
    sum()
  }

  private func copy(into buffer: inout ByteBuffer, bytesMax: Int) throws(DiskError) {
    guard let member else { return }
    let count = min(member.bytes - position, bytesMax)
    var done = 0
    if let file = member.file {
      do throws(DiskError) {
        done = try file.read(at: position, count: count, into: &buffer)
      } catch {
        // Archive as much as is readable. The rest is filled with zeros and reported as corrupt.
        guard error.kind != .full else { throw error }
      }
      if done < count {
        if damaged.last != member.name {
          let reason = "\(count - done) bytes cannot be read"
          recordCorruption([
            Corruption(file: member.name, position: position + done, reason: reason)
          ])
        }
        buffer.writeRepeatingByte(0, count: count - done)
      }
    } else {
      buffer.writeImmutableBuffer(member.text.getSlice(at: position, length: count)!)
    }
    position += count
    guard position == member.bytes else { return }
    buffer.writeRepeatingByte(0, count: TarHeader.padding(of: member.bytes))
    member.file?.close()
    self.member = nil
  }

  private func writeManifest(into buffer: inout ByteBuffer) throws {
    let manifest = ArchiveMember(try contents.manifest(), as: StoreManifest.path)
    let comment = ArchiveChecksum.record(checksum)
    TarHeader(
      name: "PaxHeaders/\(StoreManifest.path)", kind: .extended, bytes: comment.utf8.count,
      time: time, owner: owner
    ).write(into: &buffer)
    buffer.writeString(comment)
    buffer.writeRepeatingByte(0, count: TarHeader.padding(of: comment.utf8.count))
    TarHeader(name: manifest.name, bytes: manifest.bytes, time: time, owner: owner)
      .write(into: &buffer)
    buffer.writeImmutableBuffer(manifest.text)
    buffer.writeRepeatingByte(
      0, count: TarHeader.padding(of: manifest.bytes) + 2 * TarHeader.blockBytes)
  }
}

/// Encodes the checksum as a pax comment record, which `tar` ignores.
enum ArchiveChecksum {
  private static let name = "comment=crc32c "

  static func record(_ checksum: UInt32) -> String {
    let digits = String(checksum, radix: 16)
    let text = " \(name)\(String(repeating: "0", count: 8 - digits.utf8.count))\(digits)\n"
    // The length includes its own two digits.
    return "\(text.utf8.count + 2)\(text)"
  }

  static func read(_ record: String) -> UInt32? {
    let digits = record.dropLast().suffix(8)
    return UInt32(digits, radix: 16).flatMap { self.record($0) == record ? $0 : nil }
  }
}
