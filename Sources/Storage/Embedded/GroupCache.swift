// Keeps a lane's latest commit groups in memory, so that readers near the tail need no disk I/O.
import DequeModule
import NIOCore
import Wire

struct GroupCache {
  private struct Group {
    var start: WALAddress
    var bytes: ByteBuffer
  }

  let bytesMax: Int
  /// Ordered by address.
  private var groups: Deque<Group> = []
  private(set) var byteCount = 0

  init(bytesMax: Int) { self.bytesMax = bytesMax }

  /// Takes the newest group; the oldest ones make room.
  mutating func insert(_ bytes: ByteBuffer, at start: WALAddress) {
    groups.append(Group(start: start, bytes: bytes))
    byteCount += bytes.storageCapacity
    while byteCount > bytesMax, !groups.isEmpty { dropFirst() }
  }

  /// Drops groups that begin before `address`.
  mutating func drop(before address: WALAddress) {
    while let oldest = groups.first, oldest.start < address { dropFirst() }
  }

  private mutating func dropFirst() { byteCount -= groups.removeFirst().bytes.storageCapacity }

  /// As many of `entries` as are in memory from the first on, up to `bytesMax` but at least one; nil if the first
  /// is not. An entry ends where the next begins, the last one at `end`.
  func chunk(_ entries: ArraySlice<FrameEntry>, end: Offset, bytesMax: Int) -> FrameChunk? {
    var chunk = FrameChunk(emptyAt: entries.first!.base)
    var next = entries.startIndex
    while next < entries.endIndex, let group = group(holding: entries[next].address) {
      // Neighbours become one slice; a group's header and trailer part those of different groups.
      let first = next
      let start = entries[first].address
      var isOpaque = false
      repeat {
        isOpaque = isOpaque || entries[next].marks.contains(.opaque)
        next += 1
        guard next < entries.endIndex, entries[next].address == entries[next - 1].addressEnd
        else { break }
      } while chunk.byteCount + entries[next].addressEnd.position - start.position <= bytesMax
      let slice = group.bytes.getSlice(
        at: start.position - group.start.position,
        length: entries[next - 1].addressEnd.position - start.position)!
      chunk.append(
        trusted: slice, start: entries[first].base,
        end: next < entries.endIndex ? entries[next].base : end, hasOpaque: isOpaque)
      guard next < entries.endIndex,
        chunk.byteCount + Int(entries[next].byteCount) <= bytesMax
      else { break }
    }
    return chunk.isEmpty ? nil : chunk
  }

  private func group(holding address: WALAddress) -> Group? {
    let next = groups.partitionIndex { $0.start > address }
    // Groups go oldest first, so the one that is left begins there if it is left at all.
    return next > 0 ? groups[next - 1] : nil
  }
}
