// The file that identifies a data directory: its format version, its salt and its lanes.
import NIOCore
import StorageCore
import Wire

package struct StoreManifest: Equatable {
  package static let path = "millrace.store"
  private static let draftPath = "millrace.store.new"
  private static let title = "millrace store 1"

  package var salt: UInt64
  var firstLane: Int
  var laneCount: Int
  /// Whether the lanes' files have been created. From then on, a missing file means that data was lost.
  var isReady: Bool

  var lanes: Range<Int> { firstLane..<(firstLane + laneCount) }

  /// Returns nil if the directory has no manifest.
  package static func read(_ disk: any Disk) throws(StoreOpenError) -> StoreManifest? {
    var bytes = ByteBuffer()
    do {
      guard try disk.exists(path) else { return nil }
      let file = try disk.open(path, create: false)
      defer { file.close() }
      _ = try file.read(at: 0, count: 4096, into: &bytes)
    } catch {
      throw .disk(error)
    }
    let lines = String(decoding: bytes.readableBytesView, as: UTF8.self)
      .split(separator: "\n", omittingEmptySubsequences: false)
    guard lines.count == 6, lines[0].hasPrefix("millrace store ") else {
      throw .foreign(file: path, "the file is not a Millrace store manifest")
    }
    guard lines[0] == title else {
      throw .foreign(
        file: path,
        "this version supports the format \"\(title)\", but the file has \"\(lines[0])\"")
    }
    func value<T>(_ line: Int, _ name: String, _ parse: (Substring) -> T?) throws(StoreOpenError)
      -> T
    {
      guard lines[line].hasPrefix(name + " "),
        let value = parse(lines[line].dropFirst(name.count + 1))
      else { throw .foreign(file: path, "line \(line + 1) must contain \(name)") }
      return value
    }
    let manifest = StoreManifest(
      salt: try value(1, "salt") { UInt64($0, radix: 16) },
      firstLane: try value(2, "first-lane") { Int($0).flatMap { $0 >= 0 ? $0 : nil } },
      laneCount: try value(3, "lanes") { Int($0).flatMap { $0 > 0 ? $0 : nil } },
      isReady: try value(4, "ready") { Bool(String($0)) })
    guard manifest.text == lines.joined(separator: "\n") else {
      throw .mismatched(file: path, "checksum mismatch: the file was edited or is corrupt")
    }
    return manifest
  }

  /// Replaces the manifest atomically and durably.
  func write(_ disk: any Disk) throws(DiskError) {
    try writeDraft(disk)
    try disk.rename(Self.draftPath, to: Self.path)
    try disk.syncDirectory("")
  }

  private func writeDraft(_ disk: any Disk) throws(DiskError) {
    let file = try disk.open(Self.draftPath, create: true)
    defer { file.close() }
    try file.truncate(to: 0)
    try file.write([ByteBuffer(string: text)], at: 0)
    try file.sync()
  }

  var text: String {
    let body = """
      \(Self.title)
      salt \(String(salt, radix: 16))
      first-lane \(firstLane)
      lanes \(laneCount)
      ready \(isReady)

      """
    var checked = body
    let checksum = checked.withUTF8 { CRC32C.checksum(UnsafeRawBufferPointer($0)) }
    return body + "crc \(String(checksum, radix: 16))"
  }
}
