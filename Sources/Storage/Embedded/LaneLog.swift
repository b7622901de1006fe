// The state of a lane's write-ahead log files, each of which is free, active or sealed.
import NIOCore
import StorageCore
import Wire

/// Invariants:
/// - At most one file is active, and no two files have the same slot.
/// - The files in use have distinct generations below `nextGeneration`.
/// - Neither `checkpointed` nor the last group of a sealed file is greater than `durable`.
/// - No pin count is negative.
package struct LaneLog {
  struct File {
    enum State: Equatable {
      case free
      case active
      /// Contains groups up to the sequence number `last`, and waits for a checkpoint.
      case sealed(last: UInt64)
    }
    var slot: Int
    var path: String
    var handle: SharedFile
    var state: State
    var generation: UInt64 = 0
    /// The byte position of the next group.
    var position = 0
    /// The number of groups committed in this generation.
    var commits = 0
    /// The number of reads and erasures in progress. A pinned file is not reused.
    var pins = 0
    /// The file does not have the configured size, so it is deleted instead of being reused.
    var isIrregular = false
    /// Created on a full disk without preallocation, so it grows with each commit. It is used only once.
    var isEmergency = false
    /// May contain records of deleted or trimmed shards.
    var needsErasure = false
    /// How many bytes at the start of the file commits have overwritten since `needsErasure` was set.
    /// Nil until the file is reused.
    var overwrittenBytes: Int?
    /// A sync has failed, possibly in an earlier process, so the disk may hold bytes that reads do not return.
    var mayDifferFromCache = false

    var isReusable: Bool { state == .free && pins == 0 && !isIrregular }
  }

  var files: [File] = []
  var nextSequence: UInt64 = 1
  var nextGeneration: UInt64 = 1
  /// The sequence number of the last group that is in segments.
  var checkpointed: UInt64 = 0
  let fileBytes: Int

  init(fileBytes: Int) { self.fileBytes = fileBytes }

  /// The sequence number of the last committed group.
  var durable: UInt64 { nextSequence - 1 }

  var active: Int? { files.firstIndex { $0.state == .active } }
  /// Prefers a file that waits for its erasure, because commits then do most of that work.
  var free: Int? {
    files.firstIndex { $0.isReusable && $0.needsErasure && $0.overwrittenBytes == nil }
      ?? files.firstIndex(where: \.isReusable)
  }
  /// The space that deleting all spare files except one would free.
  var spareBytes: Int {
    max(0, files.count(where: \.isReusable) - 1) * fileBytes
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

  /// Whether more than a quarter of the log waits for a checkpoint, or the last available file is half full.
  func isShort(filesMax: Int) -> Bool {
    bytesInUse > filesMax * fileBytes / 4 || !hasRoom(forGroupOf: fileBytes / 2)
  }

  /// Returns the index of the file for a group of this size, starting a new file if needed, or nil if none is free.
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

  /// Records that a group written to the file in `slot` is durable.
  mutating func committed(bytes: Int, slot: Int) {
    guard let index = files.firstIndex(where: { $0.slot == slot }) else {
      preconditionFailure("log file \(slot) was removed while a group was written to it")
    }
    nextSequence += 1
    files[index].position += bytes
    files[index].commits += 1
    if let overwritten = files[index].overwrittenBytes {
      files[index].overwrittenBytes = max(overwritten, files[index].position)
    }
  }

  private mutating func begin(_ index: Int) {
    files[index].generation = nextGeneration
    files[index].position = 0
    files[index].commits = 0
    files[index].overwrittenBytes = files[index].overwrittenBytes ?? 0
    if files[index].isEmergency { files[index].isIrregular = true }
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

  /// Called after a failed write or sync. The rest of the file has unknown contents, so nothing may follow it.
  mutating func abandonActive() {
    guard let active else { return }
    files[active].mayDifferFromCache = true
    // A file without committed groups can be overwritten under a new generation.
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

  func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition(files.count { $0.state == .active } <= 1, "several log files are active")
    precondition(Set(files.map(\.slot)).count == files.count, "log files share a slot")
    precondition(checkpointed <= durable, "the checkpoint is ahead of the log")
    var generations: Set<UInt64> = []
    for file in files {
      precondition(file.pins >= 0, "\(file.path) was unpinned too often")
      guard file.state != .free else { continue }
      let isUnique = generations.insert(file.generation).inserted
      precondition(isUnique && file.generation < nextGeneration, "a generation was reused")
      if case .sealed(let last) = file.state { precondition(last <= durable, "sealed too late") }
    }
  }

  /// Returns a reader of the files in use, which are not reused until `unpin` is called.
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

  /// A reader that pins nothing. A checkpoint can use it, because only checkpoints free files.
  package var reader: WALReader {
    WALReader(
      files: files.filter { $0.state != .free }.map {
        WALReader.File(generation: $0.generation, path: $0.path, handle: $0.handle)
      })
  }
}

extension LaneLog {
  /// Creates a durable file that is filled with zeros.
  static func createFile(_ disk: any Disk, lane: Int, slot: Int, bytes: Int, pacer: Pacer? = nil)
    throws(DiskError) -> SharedFile
  {
    let path = LaneFiles.log(lane, slot: slot)
    do throws(DiskError) {
      try disk.createDirectory(LaneFiles.directory(lane))
      let handle = SharedFile(try disk.open(path, create: true))
      try handle.file.paced(by: pacer).prewrite(to: bytes)
      try handle.file.sync()
      try disk.syncDirectory(LaneFiles.directory(lane))
      try LogFileList.change(disk, lane: lane) { $0.insert(slot) }
      return handle
    } catch {
      // Delete the incomplete file, which would only waste space.
      if (try? LogFileList.forget([slot], disk, lane: lane)) != nil { try? disk.remove(path) }
      throw error
    }
  }

  /// A file of one block, for a disk that has no space for a full-size file.
  static func createEmergencyFile(_ disk: any Disk, lane: Int, slot: Int, _ options: StoreOptions)
    throws(DiskError) -> SharedFile
  {
    try options.emergencyReserve.writeFile { () throws(DiskError) in
      try createFile(disk, lane: lane, slot: slot, bytes: options.walBlockBytes)
    }
  }

  /// The lowest slot that no file uses.
  var unusedSlot: Int { (0...).first { slot in !files.contains { $0.slot == slot } }! }

  mutating func addFile(lane: Int, slot: Int, _ handle: SharedFile, isEmergency: Bool = false) {
    let path = LaneFiles.log(lane, slot: slot)
    files.append(
      File(slot: slot, path: path, handle: handle, state: .free, isEmergency: isEmergency))
  }

  /// The address of the next group.
  var end: WALAddress {
    active.map { WALAddress(generation: files[$0].generation, position: files[$0].position) }
      ?? WALAddress(generation: nextGeneration, position: 0)
  }
}
