// The list of a lane's log files. Without it, recovery could not detect the loss of the newest file.
import NIOCore
import Wire

/// A file is listed before it is written to, and no more before it is removed. Stores of version 0.1 have no list until
/// they are opened by a later one.
enum LogFileList {
  private static let title = "millrace log files 1"

  private static func path(_ lane: Int) -> String { "\(LaneFiles.directory(lane))/log-files" }

  /// The slots; nil if there is no list that can be read.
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

  /// Replaces the list; durable when it returns, and never half of it.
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

  /// Where there is a list, changes it.
  static func change(
    _ disk: any Disk, lane: Int, _ body: (inout Set<Int>) -> Void
  ) throws(DiskError) {
    guard let before = try read(disk, lane: lane) else { return }
    var slots = before
    body(&slots)
    if slots != before { try write(slots, disk, lane: lane) }
  }

  /// Before files are removed. Where the list cannot be written, as on a disk that is full to the last byte, there is
  /// none from then on, as in version 0.1.
  static func forget(_ slots: [Int], _ disk: any Disk, lane: Int) throws(DiskError) {
    if (try? change(disk, lane: lane) { $0.subtract(slots) }) != nil { return }
    try disk.remove(path(lane))
    try disk.syncDirectory(LaneFiles.directory(lane))
  }

  static func text(_ slots: Set<Int>) -> String {
    let names = slots.sorted().map { " \($0)" }.joined()
    var checked = "\(title)\nslots\(names)\n"
    let checksum = checked.withUTF8 { CRC32C.checksum(UnsafeRawBufferPointer($0)) }
    return checked + "crc \(String(checksum, radix: 16))"
  }
}
