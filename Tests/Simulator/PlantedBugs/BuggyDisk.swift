// A disk with planted bugs: delayed or omitted syncs, and stale WAL data that passes for current.
import Engine
import NIOCore
import Wire

final class BuggyDisk: Disk {
  private final class State {
    /// The directories in which a segment was replaced, and to which no checkpoint has written since.
    var rewritten: Set<String> = []
  }
  private let state = Held(State())
  private let base: any Disk
  private let bug: PlantedBug
  private let options: StoreOptions

  init(_ base: any Disk, _ bug: PlantedBug, _ options: StoreOptions) {
    self.base = base
    self.bug = bug
    self.options = options
  }

  func open(_ path: String, create: Bool) throws(DiskError) -> any DiskFile {
    if create, path.hasSuffix(".seg") { state.value.rewritten.remove(SimFileSystem.parent(path)) }
    return BuggyFile(try base.open(path, create: create), path, bug, options)
  }
  func exists(_ path: String) throws(DiskError) -> Bool { try base.exists(path) }
  func list(_ directory: String) throws(DiskError) -> [String] { try base.list(directory) }
  func createDirectory(_ path: String) throws(DiskError) { try base.createDirectory(path) }
  func remove(_ path: String) throws(DiskError) { try base.remove(path) }

  func rename(_ from: String, to: String) throws(DiskError) {
    try base.rename(from, to: to)
    if from.hasSuffix(".tmp") { state.value.rewritten.insert(SimFileSystem.parent(to)) }
  }

  func syncDirectory(_ path: String) throws(DiskError) {
    if bug == .rewriteNameNotSynced, state.value.rewritten.contains(path) { return }
    if bug != .namesNotSynced { try base.syncDirectory(path) }
  }

  func witness() throws(DiskError) -> any SyncBarrier {
    BuggySyncBarrier(try base.witness(), bug)
  }

  func freeBytes() throws(DiskError) -> Int { try base.freeBytes() }
}

private final class BuggySyncBarrier: SyncBarrier {
  private let base: any SyncBarrier
  private let bug: PlantedBug

  init(_ base: any SyncBarrier, _ bug: PlantedBug) {
    self.base = base
    self.bug = bug
  }

  func syncAll() throws(DiskError) {
    switch bug {
    case .segmentsNotSynced: break
    case .syncTriedAgain:
      do { try base.syncAll() } catch { try base.syncAll() }
    default: try base.syncAll()
    }
  }
}

private final class BuggyFile: DiskFile {
  private final class State {
    var isSyncOwed = false
    /// Whether the last write began after the first group header, where only the eraser writes.
    var isOverwritten = false
  }
  private let base: any DiskFile
  private let bug: PlantedBug
  private let options: StoreOptions
  /// The lane number if this is a WAL file, otherwise nil.
  private let lane: Int?
  private let isSegment: Bool
  private let isRewrite: Bool
  private let state = Held(State())

  init(_ base: any DiskFile, _ path: String, _ bug: PlantedBug, _ options: StoreOptions) {
    self.base = base
    self.bug = bug
    self.options = options
    let parts = path.split(separator: "/")
    lane = parts.count == 3 && parts[0] == "lanes" ? Int(parts[1]) : nil
    isSegment = parts[0] == "shards"
    isRewrite = isSegment && path.hasSuffix(".tmp")
  }

  func sync() throws(DiskError) {
    switch bug {
    case .answerBeforeSync where lane != nil: state.value.isSyncOwed = true
    case .segmentsNotSynced where isSegment: break
    case .rewriteNotSynced where isRewrite: break
    case .overwriteNotSynced where state.value.isOverwritten: break
    case .syncTriedAgain:
      do { try base.sync() } catch { try base.sync() }
    default: try base.sync()
    }
  }

  func write(_ buffers: [ByteBuffer], at position: Int) throws(DiskError) {
    if state.value.isSyncOwed {
      state.value.isSyncOwed = false
      try base.sync()
    }
    state.value.isOverwritten = lane != nil && position == GroupHeader.bytes
    try base.write(buffers, at: position)
  }

  func read(at position: Int, count: Int, into buffer: inout ByteBuffer) throws(DiskError) -> Int {
    let got = try base.read(at: position, count: count, into: &buffer)
    // Only recovery reads more than one header from the start of a WAL file.
    if bug == .staleGroupTaken, let lane, position == 0, count > GroupHeader.bytes {
      renumberGroups(in: &buffer, of: lane)
    }
    return got
  }

  /// Rewrites the header of each intact stale commit group so that it appears to be the next one in sequence.
  private func renumberGroups(in file: inout ByteBuffer, of lane: Int) {
    let (block, salt) = (options.walBlockBytes, options.salt)
    guard let first = GroupHeader(in: file, at: 0, lane: lane, salt: salt) else { return }
    var position = 0
    var sequence = first.sequence
    while let group = GroupHeader(in: file, at: position, lane: lane, salt: salt),
      group.defect(in: file, at: position, block: block) == nil
    {
      if group.generation != first.generation || group.sequence != sequence {
        let payload = file.getSlice(
          at: position + GroupHeader.bytes, length: group.payloadBytes)!
        let next = GroupHeader(
          generation: first.generation, sequence: sequence, payloadBytes: group.payloadBytes,
          frameCount: group.frameCount, lane: lane)
        file.setBuffer(
          next.group(of: CollectionOfOne(payload), block: block, salt: salt), at: position)
      }
      position += GroupHeader.groupBytes(payloadBytes: group.payloadBytes, block: block)
      sequence += 1
    }
  }

  func size() throws(DiskError) -> Int { try base.size() }
  func truncate(to size: Int) throws(DiskError) { try base.truncate(to: size) }
  func prewrite(to size: Int) throws(DiskError) { try base.prewrite(to: size) }
  func allocate(to size: Int) throws(DiskError) {
    if bug != .reserveNotAllocated { try base.allocate(to: size) }
  }
  func close() { base.close() }
}
