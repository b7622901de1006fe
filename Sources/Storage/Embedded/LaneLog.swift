// A lane's log files: which one is written, which wait for a checkpoint, which are free to be used again.
import NIOCore
import Wire

package struct LaneLog {
  struct File {
    enum State: Equatable {
      case free
      case active
      /// Holds groups up to `last` that wait for a checkpoint.
      case sealed(last: UInt64)
    }
    var slot: Int
    var path: String
    var handle: SharedFile
    var state: State
    var generation: UInt64 = 0
    /// Where the next group goes.
    var position = 0
    /// Groups committed in this generation.
    var commits = 0
    /// Readers on their way.
    var pins = 0
    /// Not of the size that the options ask for: removed when it is free.
    var isOdd = false
    /// Created on a full disk without preallocation, so it grows with each commit. It is used only once.
    var isEmergency = false
    /// May contain records of deleted or trimmed shards.
    var needsErasure = false
  }

  var files: [File] = []
  var nextSequence: UInt64 = 1
  var nextGeneration: UInt64 = 1
  /// The last group that is in segments.
  var checkpointed: UInt64 = 0
  /// A new file is being made.
  var isMakingFile = false
  let fileBytes: Int

  init(fileBytes: Int) { self.fileBytes = fileBytes }

  /// The last committed group.
  var durable: UInt64 { nextSequence - 1 }

  var active: Int? { files.firstIndex { $0.state == .active } }
  var free: Int? { files.firstIndex { $0.state == .free && $0.pins == 0 && !$0.isOdd } }
  /// What goes when all spare files but one are removed.
  var spareBytes: Int {
    max(0, files.count { $0.state == .free && $0.pins == 0 && !$0.isOdd } - 1) * fileBytes
  }
  var bytesInUse: Int {
    files.reduce(0) { sum, file in
      switch file.state {
      case .free: sum
      case .active: sum + file.position
      case .sealed: sum + fileBytes
      }
    }
  }

  /// The file for a group of this size; begins the next one if need be. nil if there is none.
  mutating func file(forGroupOf bytes: Int) -> Int? {
    if let active {
      if files[active].position + bytes <= fileBytes { return active }
      seal(active)
    }
    guard let free else { return nil }
    files[free].state = .active
    begin(free)
    return free
  }

  func hasRoom(forGroupOf bytes: Int) -> Bool {
    free != nil || active.map { files[$0].position + bytes <= fileBytes } ?? false
  }

  /// The group that was written to the file in this slot is durable.
  mutating func committed(bytes: Int, slot: Int) {
    guard let index = files.firstIndex(where: { $0.slot == slot }) else {
      preconditionFailure("log file \(slot) was removed while a group was written to it")
    }
    nextSequence += 1
    files[index].position += bytes
    files[index].commits += 1
  }

  private mutating func begin(_ index: Int) {
    files[index].generation = nextGeneration
    files[index].position = 0
    files[index].commits = 0
    if files[index].isEmergency { files[index].isOdd = true }
    nextGeneration += 1
  }

  private mutating func seal(_ index: Int) {
    files[index].state = .sealed(last: durable)
  }

  /// Ends the active file before it is full. No group may be in flight.
  mutating func sealActive() {
    if let active { seal(active) }
    checkpointed(upTo: checkpointed)
  }

  /// After a failed write or sync nothing more is written behind it: what the file holds from there on is unknown.
  mutating func abandonActive() {
    guard let active else { return }
    // Without a committed group there is nothing to keep: the next generation is written over this one.
    if files[active].commits == 0 { begin(active) } else { seal(active) }
  }

  /// Frees files whose groups are all in segments.
  mutating func checkpointed(upTo sequence: UInt64) {
    checkpointed = sequence
    for index in files.indices {
      if case .sealed(let last) = files[index].state, last <= sequence {
        files[index].state = .free
      }
    }
  }

  // MARK: Readers

  /// A view of the files as they are, which keeps them from being used again until `unpin`.
  mutating func pin() -> WALReader {
    for index in files.indices where files[index].state != .free { files[index].pins += 1 }
    return reader
  }

  mutating func unpin(_ reader: WALReader) {
    for pinned in reader.files {
      if let index = files.firstIndex(where: { $0.handle === pinned.handle }) {
        files[index].pins -= 1
      }
    }
  }

  /// For a checkpoint, which is what frees files: it needs no pin.
  package var reader: WALReader {
    WALReader(
      files: files.filter { $0.state != .free }.map {
        WALReader.File(generation: $0.generation, path: $0.path, handle: $0.handle)
      })
  }
}

// MARK: Making files

extension LaneLog {
  /// A new file, written full of zeros and durable.
  static func makeFile(_ disk: any Disk, lane: Int, slot: Int, bytes: Int) throws(DiskError)
    -> SharedFile
  {
    let path = LaneFiles.log(lane, slot: slot)
    do throws(DiskError) {
      try disk.createDirectory(LaneFiles.directory(lane))
      let handle = SharedFile(try disk.open(path, create: true))
      try handle.file.prewrite(to: bytes)
      try handle.file.sync()
      try disk.syncDirectory(LaneFiles.directory(lane))
      try LogFileList.change(disk, lane: lane) { $0.insert(slot) }
      return handle
    } catch {
      // Half a file would only hold the space that somebody else needs.
      if (try? LogFileList.forget([slot], disk, lane: lane)) != nil { try? disk.remove(path) }
      throw error
    }
  }

  /// A file of one block, for a disk that has no room for a full-size file.
  static func makeEmergencyFile(_ disk: any Disk, lane: Int, slot: Int, _ options: StoreOptions)
    throws(DiskError) -> SharedFile
  {
    try options.emergencyReserve.writeFile { () throws(DiskError) in
      try makeFile(disk, lane: lane, slot: slot, bytes: options.walBlockBytes)
    }
  }

  /// The lowest slot that no file uses.
  var unusedSlot: Int { (0...).first { slot in !files.contains { $0.slot == slot } }! }

  mutating func addFile(lane: Int, slot: Int, _ handle: SharedFile, isEmergency: Bool = false) {
    let path = LaneFiles.log(lane, slot: slot)
    files.append(
      File(slot: slot, path: path, handle: handle, state: .free, isEmergency: isEmergency))
  }

  /// Where the next group goes.
  var end: WALAddress {
    active.map { WALAddress(generation: files[$0].generation, position: files[$0].position) }
      ?? WALAddress(generation: nextGeneration, position: 0)
  }
}

// MARK: - Log file list
//
// Which log files a lane has: the newest one alone leaves no trace in the others when it is lost.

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
