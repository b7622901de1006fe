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

  /// Adds the newest group, and evicts the oldest ones to stay within `bytesMax`.
  mutating func insert(_ bytes: ByteBuffer, at start: WALAddress) {
    groups.append(Group(start: start, bytes: bytes))
    byteCount += bytes.storageCapacity
    while byteCount > bytesMax, !groups.isEmpty { dropFirst() }
  }

  mutating func drop(before address: WALAddress) {
    while let oldest = groups.first, oldest.start < address { dropFirst() }
  }

  private mutating func dropFirst() { byteCount -= groups.removeFirst().bytes.storageCapacity }

  /// Returns the cached prefix of `entries`, limited to `bytesMax` but with at least one frame, or nil if the first
  /// frame is not cached. The last entry ends at the offset `end`.
  func chunk(_ entries: ArraySlice<FrameEntry>, end: Offset, bytesMax: Int) -> FrameChunk? {
    var chunk = FrameChunk(emptyAt: entries.first!.base)
    var next = entries.startIndex
    while next < entries.endIndex, let group = group(holding: entries[next].address) {
      // Adjacent frames share one slice. Frames of different groups are never adjacent, because of header and trailer.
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
    // Eviction is oldest first, so the last group that starts at or before the address contains it.
    return next > 0 ? groups[next - 1] : nil
  }
}
