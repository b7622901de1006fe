// The list of a lane's log files. Without it, recovery could not detect the loss of the newest file.
import NIOCore
import StorageCore
import Wire

/// A file is added to the list before it is written to, and removed from the list before it is deleted. The list can be
/// missing, and recovery then writes it again.
package enum LogFileList {
  private static let title = "millrace log files 1"

  private static func path(_ lane: Int) -> String { "\(LaneFiles.directory(lane))/log-files" }

  /// Returns the listed slots, or nil if the list is missing or invalid.
  static func read(_ disk: any Disk, lane: Int) throws(DiskError) -> Set<Int>? {
    guard try disk.exists(path(lane)) else { return nil }
    let file = try disk.open(path(lane), create: false)
    defer { file.close() }
    var bytes = ByteBuffer()
    _ = try file.read(at: 0, count: 4096, into: &bytes)
    let lines = String(decoding: bytes.readableBytesView, as: UTF8.self).split(separator: "\n")
    guard lines.count == 3, lines[0] == title else { return nil }
    let slots = Set(lines[1].split(separator: " ").dropFirst().compactMap { Int($0) })
    return text(slots) == lines.joined(separator: "\n") ? slots : nil
  }

  /// Replaces the list atomically and durably.
  static func write(_ slots: Set<Int>, _ disk: any Disk, lane: Int) throws(DiskError) {
    let draft = path(lane) + ".new"
    do {
      let file = try disk.open(draft, create: true)
      defer { file.close() }
      try file.truncate(to: 0)
      try file.write([ByteBuffer(string: text(slots))], at: 0)
      try file.sync()
    }
    try disk.rename(draft, to: path(lane))
    try disk.syncDirectory(LaneFiles.directory(lane))
  }

  /// Does nothing if there is no valid list.
  static func change(
    _ disk: any Disk, lane: Int, _ body: (inout Set<Int>) -> Void
  ) throws(DiskError) {
    guard let before = try read(disk, lane: lane) else { return }
    var slots = before
    body(&slots)
    if slots != before { try write(slots, disk, lane: lane) }
  }

  /// Unlists files before their deletion. If the list cannot be written, as on a full disk, it is deleted instead.
  static func forget(_ slots: [Int], _ disk: any Disk, lane: Int) throws(DiskError) {
    if (try? change(disk, lane: lane) { $0.subtract(slots) }) != nil { return }
    try disk.remove(path(lane))
    try disk.syncDirectory(LaneFiles.directory(lane))
  }

  package static func text(_ slots: Set<Int>) -> String {
    let names = slots.ordered().map { " \($0)" }.joined()
    var checked = "\(title)\nslots\(names)\n"
    let checksum = checked.withUTF8 { CRC32C.checksum(UnsafeRawBufferPointer($0)) }
    return checked + "crc \(String(checksum, radix: 16))"
  }
}
