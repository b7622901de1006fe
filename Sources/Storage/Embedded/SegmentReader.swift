// Reads segments by offset or time, with a bounded cache of open files. Blocks.
import NIOCore
import StorageCore
import Synchronization
import Wire

package enum SegmentReadError: Error {
  /// The file does not exist, usually because the segment was trimmed during the read.
  case gone
  case failed(LogError)
}

/// Thread-safe. The mutex is never held during I/O.
package final class SegmentReader: Sendable {
  private struct Key: Hashable {
    var shard: ShardID
    var base: Offset
  }
  private struct Open {
    var segment: OpenSegment
    var lastUse: UInt64
  }
  private struct State {
    var open: [Key: Open] = [:]
    var uses: UInt64 = 0
    /// The number of calls to `forget`, which detects a deletion that races with opening a file.
    var forgotten: UInt64 = 0
    /// Once set, reads that are still in progress do not cache their files.
    var isClosed = false
  }

  let disk: any Disk
  let options: StoreOptions
  private let state = Mutex(State())

  package init(disk: any Disk, options: StoreOptions) {
    self.disk = disk
    self.options = options
  }

  var openFiles: Int { state.withLock { $0.open.count } }

  /// Reads frames starting with the one that contains `from`, usually with a single large read.
  package func read(_ segment: SegmentCheckpoint, from: Offset, bytesMax: Int)
    throws(SegmentReadError)
    -> FrameChunk
  {
    try file(of: segment).read(segment, from: from, bytesMax: bytesMax)
  }

  /// The offset and timestamp of the first frame at or after `time`; the segment's end and `time` if there is none.
  func find(_ time: Timestamp, in segment: SegmentCheckpoint) throws(SegmentReadError) -> (
    offset: Offset, timestamp: Timestamp
  ) {
    try file(of: segment).find(time, in: segment)
  }

  /// Returns the headers of the frames larger than `bytesMax`, which must be many times `indexEveryBytes`.
  package func frames(above bytesMax: Int, in segment: SegmentCheckpoint) throws(SegmentReadError)
    -> [FrameHeader]
  {
    try file(of: segment).frames(above: bytesMax, in: segment)
  }

  /// Closes the file of a deleted segment, so that its space is freed.
  func forget(_ segment: SegmentCheckpoint) {
    let key = Key(shard: segment.shard, base: segment.baseOffset)
    // The file closes outside the lock, or later when its last reader finishes.
    _ = state.withLock { state in
      state.forgotten += 1
      return state.open.removeValue(forKey: key)
    }
  }

  func forgetAll() {
    _ = state.withLock { state in
      defer { state.open = [:] }
      state.isClosed = true
      return state.open
    }
  }

  private func file(of segment: SegmentCheckpoint) throws(SegmentReadError) -> OpenSegment {
    let key = Key(shard: segment.shard, base: segment.baseOffset)
    let (cached, forgotten) = state.withLock { state -> (OpenSegment?, UInt64) in
      state.uses += 1
      state.open[key]?.lastUse = state.uses
      return (state.open[key]?.segment, state.forgotten)
    }
    if let cached { return cached }
    let opened: OpenSegment
    do {
      opened = try OpenSegment(segment, disk: disk, options: options)
    } catch {
      throw error.kind == .notFound ? .gone : .failed(LogError(error))
    }
    let (kept, dropped) = state.withLock { state -> (OpenSegment, OpenSegment?) in
      if let other = state.open[key] { return (other.segment, nil) }
      // The segment may have been deleted since it was opened, in which case a cached file would never be closed.
      if state.isClosed || state.forgotten != forgotten { return (opened, nil) }
      var dropped: OpenSegment?
      if state.open.count >= options.openFilesMax,
        let oldest = state.open.min(by: { $0.value.lastUse < $1.value.lastUse })
      {
        dropped = state.open.removeValue(forKey: oldest.key)?.segment
      }
      // Take a new number, so that no two entries have the same `lastUse` and eviction is deterministic.
      state.uses += 1
      state.open[key] = Open(segment: opened, lastUse: state.uses)
      return (opened, dropped)
    }
    withExtendedLifetime(dropped) {}
    return kept
  }
}

/// An open segment file with its cached index and read positions.
private final class OpenSegment: Sendable {
  private struct Location {
    var offset: Offset
    var position: Int
  }
  private struct Cache {
    /// A prefix of the index, without gaps.
    var index: [SegmentIndexEntry] = []
    /// Where recent reads ended, so that sequential reads need no index lookup.
    var readEnds: [Location] = []
  }
  private static let readEndsMax = 16
  /// The size of each read when only headers are needed.
  private static let scanBytes = 64 << 10

  private let handle: SharedFile
  private let path: String
  private let disk: any Disk
  private let indexer: SegmentIndexer
  private let cached = Mutex(Cache())

  init(_ segment: SegmentCheckpoint, disk: any Disk, options: StoreOptions) throws(DiskError) {
    path = SegmentFiles.records(segment.shard, segment.baseOffset)
    handle = SharedFile(try disk.open(path, create: false))
    self.disk = disk
    indexer = SegmentIndexer(every: options.indexEveryBytes)
  }

  func read(_ segment: SegmentCheckpoint, from: Offset, bytesMax: Int) throws(SegmentReadError)
    -> FrameChunk
  {
    var location = try start(of: from, in: segment)
    // The frame may start anywhere in the range that an index entry covers.
    var count = bytesMax + (location.offset == from ? 0 : indexer.every)
    // Less than `segment.bytes` if the file is truncated. The frames before that point are still readable.
    var end = segment.bytes
    while location.position < end {
      count = min(max(count, FrameLayout.headerBytes), end - location.position)
      var bytes = ByteBufferAllocator().buffer(capacity: count)
      if try read(into: &bytes, at: location.position, count: count) < count {
        count = bytes.readableBytes
        end = location.position + count
      }
      var next = location
      var found: Int?
      try scan(bytes, segment, &next) { header, _ in
        found = header.endOffset > from ? header.frameBytes : nil
        return found != nil
      }
      let skipped = next.position - location.position
      let frameBytes = found ?? FrameLayout.headerBytes + Int(UInt16.max)
      guard found != nil, skipped + frameBytes <= count else {
        guard count < end - location.position else { break }
        // The frame is incomplete in this buffer, so read again from its start.
        location = next
        count = max(bytesMax, frameBytes)
        continue
      }
      location = next
      bytes.moveReaderIndex(forwardBy: skipped)
      let slice = bytes.readSlice(length: min(bytes.readableBytes, max(bytesMax, frameBytes)))!
      var chunk = FrameChunk(emptyAt: location.offset)
      do {
        let taken = try chunk.append(checking: slice)
        remember(Location(offset: chunk.end, position: location.position + taken))
        return chunk
      } catch {
        throw corruption(at: location.position, "\(error)")
      }
    }
    if end < segment.bytes { throw corruption(at: end, "\(segment.bytes - end) bytes are missing") }
    throw corruption(at: location.position, "offset \(from) is missing")
  }

  /// Returns the location of a frame at or before `offset`, from a recent read or from the index.
  private func start(of offset: Offset, in segment: SegmentCheckpoint) throws(SegmentReadError)
    -> Location
  {
    let stop = cached.withLock { cached -> Location? in
      guard let index = cached.readEnds.lastIndex(where: { $0.offset == offset }) else {
        return nil
      }
      return cached.readEnds.remove(at: index)
    }
    if let stop { return stop }
    let index = try usableIndex(of: segment)
    let after = index.partitionIndex { $0.offset > offset }
    guard after > 0 else { return Location(offset: segment.baseOffset, position: 0) }
    return Location(offset: index[after - 1].offset, position: index[after - 1].position)
  }

  private func remember(_ stop: Location) {
    cached.withLock { cached in
      if cached.readEnds.count == Self.readEndsMax { cached.readEnds.removeFirst() }
      cached.readEnds.append(stop)
    }
  }

  func find(_ time: Timestamp, in segment: SegmentCheckpoint) throws(SegmentReadError) -> (
    offset: Offset, timestamp: Timestamp
  ) {
    let index = try usableIndex(of: segment)
    let after = index.partitionIndex { $0.timestamp >= time }
    var location = Location(offset: segment.baseOffset, position: 0)
    if after > 0 {
      location = Location(offset: index[after - 1].offset, position: index[after - 1].position)
    }
    var found = time
    try scanFile(segment, &location) { header, _ in
      found = max(time, header.timestamp)
      return header.timestamp >= time
    }
    return (location.offset, found)
  }

  /// Several consecutive index entries point to a large frame, so the headers of other frames need not be read.
  func frames(above bytesMax: Int, in segment: SegmentCheckpoint) throws(SegmentReadError)
    -> [FrameHeader]
  {
    let index = try index(of: segment)
    let row = max(bytesMax / indexer.every, 1) - 1
    var found: [FrameHeader] = []
    var next = 0
    while next + row < index.count {
      let entry = index[next]
      next += 1
      guard index[next - 1 + row].position == entry.position else { continue }
      var location = Location(offset: entry.offset, position: entry.position)
      try scanFile(segment, &location) { header, _ in
        if header.frameBytes > bytesMax { found.append(header) }
        return true
      }
      next = index.partitionIndex { $0.position > entry.position }
    }
    return found
  }

  /// Advances `location` through the frames in `bytes`, until `stop` returns true or a header is incomplete.
  private func scan(
    _ bytes: ByteBuffer, _ segment: SegmentCheckpoint, _ location: inout Location,
    until stop: (FrameHeader, Int) -> Bool
  ) throws(SegmentReadError) {
    let start = location.position
    while location.position - start < bytes.readableBytes {
      let header: FrameHeader
      do {
        header = try bytes.withUnsafeReadableBytes { raw throws(FrameDamage) in
          try FrameHeader(
            checking: UnsafeRawBufferPointer(rebasing: raw[(location.position - start)...]))
        }
      } catch .cutOff {
        return
      } catch {
        throw corruption(at: location.position, "\(error)")
      }
      guard header.shard == segment.shard, header.baseOffset == location.offset else {
        throw corruption(
          at: location.position,
          "unexpected frame of shard \(header.shard) with offset \(header.baseOffset)")
      }
      if stop(header, location.position) { return }
      location.position += header.frameBytes
      location.offset = header.endOffset
    }
  }

  /// Advances `location` through the file's frames, until `stop` returns true or the segment ends.
  private func scanFile(
    _ segment: SegmentCheckpoint, _ location: inout Location,
    until stop: (FrameHeader, Int) -> Bool
  ) throws(SegmentReadError) {
    var hasStopped = false
    while !hasStopped, location.position < segment.bytes {
      let start = location.position
      let count = min(Self.scanBytes, segment.bytes - start)
      var bytes = ByteBufferAllocator().buffer(capacity: count)
      try fill(&bytes, at: start, count: count)
      try scan(bytes, segment, &location) { header, position in
        hasStopped = stop(header, position)
        return hasStopped
      }
      if location.position == start, !hasStopped {
        throw corruption(at: start, "a frame header extends past the end of the segment")
      }
    }
  }

  private func fill(_ bytes: inout ByteBuffer, at position: Int, count: Int)
    throws(SegmentReadError)
  {
    let got = try read(into: &bytes, at: position, count: count)
    guard got == count else {
      throw corruption(at: position + got, "\(count - got) bytes are missing")
    }
  }

  private func read(into bytes: inout ByteBuffer, at position: Int, count: Int)
    throws(SegmentReadError) -> Int
  {
    do {
      return try handle.file.read(at: position, count: count, into: &bytes)
    } catch {
      throw .failed(LogError(error))
    }
  }

  private func corruption(at position: Int, _ reason: String) -> SegmentReadError {
    .failed(.damaged(file: path, position: position, reason))
  }

  /// The complete index or, if corruption prevents building it, the entries of the index file. One corrupt frame must
  /// not make the rest of the segment unreadable, and readers check the frame that an entry points to.
  private func usableIndex(of segment: SegmentCheckpoint) throws(SegmentReadError)
    -> [SegmentIndexEntry]
  {
    do {
      return try index(of: segment)
    } catch {
      guard case .failed(.damaged) = error else { throw error }
      var index: [SegmentIndexEntry] = []
      readIndexFile(segment, into: &index)
      return index
    }
  }

  /// Returns the complete index. Entries that are missing or wrong in the index file are rebuilt from the segment.
  private func index(of segment: SegmentCheckpoint) throws(SegmentReadError)
    -> [SegmentIndexEntry]
  {
    var index = cached.withLock { $0.index }
    let count = indexer.count(bytes: segment.bytes)
    guard index.count < count else { return index }
    readIndexFile(segment, into: &index)
    if index.count > count { index.removeLast(index.count - count) }
    if try !lastEntryMatches(of: index, segment) { index = [] }
    if index.count < count {
      let found = index.count
      try rebuildIndex(segment, into: &index)
      writeIndexFile(segment, index, from: found)
    }
    let complete = index
    cached.withLock { cached in
      if cached.index.count < complete.count { cached.index = complete }
    }
    return complete
  }

  /// Appends entries from the index file while they are plausible. Errors are ignored, because it is only a cache.
  private func readIndexFile(_ segment: SegmentCheckpoint, into index: inout [SegmentIndexEntry]) {
    let path = SegmentFiles.index(segment.shard, segment.baseOffset)
    guard let file = try? disk.open(path, create: false) else { return }
    defer { file.close() }
    let missing = indexer.count(bytes: segment.bytes) - index.count
    var bytes = ByteBuffer()
    _ = try? file.read(
      at: index.count * SegmentIndexEntry.bytes, count: missing * SegmentIndexEntry.bytes,
      into: &bytes)
    for location in stride(from: 0, to: bytes.readableBytes, by: SegmentIndexEntry.bytes) {
      guard let entry = SegmentIndexEntry(in: bytes, at: location),
        entry.position <= (index.count + 1) * indexer.every,
        entry.position >= index.last?.position ?? 0,
        entry.offset >= index.last?.offset ?? segment.baseOffset,
        entry.offset < segment.endOffset
      else { return }
      index.append(entry)
    }
  }

  /// Whether the last entry matches its frame. It does not if the index belongs to an earlier version of the file.
  private func lastEntryMatches(of index: [SegmentIndexEntry], _ segment: SegmentCheckpoint)
    throws(SegmentReadError) -> Bool
  {
    guard let last = index.last else { return true }
    guard last.position + FrameLayout.headerBytes <= segment.bytes else { return false }
    let count = min(segment.bytes - last.position, FrameLayout.headerBytes + Int(UInt16.max))
    var bytes = ByteBuffer()
    try fill(&bytes, at: last.position, count: count)
    let header = bytes.withUnsafeReadableBytes { try? FrameHeader(checking: $0) }
    return header?.shard == segment.shard && header?.baseOffset == last.offset
      && header?.timestamp == last.timestamp
  }

  private func rebuildIndex(_ segment: SegmentCheckpoint, into index: inout [SegmentIndexEntry])
    throws(SegmentReadError)
  {
    var location = Location(offset: segment.baseOffset, position: 0)
    if let last = index.last { location = Location(offset: last.offset, position: last.position) }
    var found = index
    try scanFile(segment, &location) { header, position in
      for entry in indexer.entries(position: position, frameBytes: header.frameBytes)
      where entry == found.count {
        found.append(
          SegmentIndexEntry(
            offset: header.baseOffset, position: position, timestamp: header.timestamp))
      }
      return false
    }
    index = found
  }

  /// A failure is harmless, because the next reader rebuilds the entries again.
  private func writeIndexFile(
    _ segment: SegmentCheckpoint, _ index: [SegmentIndexEntry], from first: Int
  ) {
    let path = SegmentFiles.index(segment.shard, segment.baseOffset)
    guard let file = try? disk.open(path, create: true) else { return }
    defer { file.close() }
    var bytes = ByteBuffer()
    for entry in index[first...] { entry.write(into: &bytes) }
    try? file.write([bytes], at: first * SegmentIndexEntry.bytes)
  }
}
