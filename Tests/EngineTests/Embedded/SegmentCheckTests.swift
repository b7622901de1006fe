// Tests that `SegmentCheck` reports each corruption once, with its position and exactly the lost records.
import Samples
import Testing
import Wire

@testable import Engine
@testable import Storage
@testable import StorageEmbedded

@Suite struct `Checking segments` {
  /// Creates a segment with three records per batch, and returns the position of each batch.
  private func filled() throws -> (StoreFixture, SegmentCheckpoint, starts: [Int]) {
    let fixture = StoreFixture()
    try fixture.open { $0.segmentBytes = 1 << 20 }
    let owner = try fixture.owner(1)
    for number in 0..<20 {
      let pad = String(repeating: "s", count: number % 5 * 40)
      #expect(fixture.append(owner, ["\"\(number)a\(pad)\"", "\"b\"", "\(number)"]) == nil)
    }
    fixture.makeCheckpoint()
    let segments = try fixture.checkpoint(of: 0).load().segments
    #expect(segments.count == 1)
    let segment = try #require(segments.first)
    let bytes = fixture.disk.bytes(of: SegmentFiles.records(segment.shard, segment.baseOffset))
    var starts: [Int] = []
    var bytePosition = 0
    while bytePosition < segment.bytes {
      starts.append(bytePosition)
      bytePosition += try bytes.withUnsafeBytes {
        try FrameHeader(checking: UnsafeRawBufferPointer(rebasing: $0[bytePosition...])).frameBytes
      }
    }
    #expect(starts.count == 20)
    return (fixture, segment, starts)
  }

  private func checked(_ disk: MemoryDisk, _ segment: SegmentCheckpoint) throws -> SegmentCheck {
    let file = try disk.open(
      SegmentFiles.records(segment.shard, segment.baseOffset), create: false)
    var check = SegmentCheck(segment, in: file)
    var read = 0
    try check.run { read += $0 }
    #expect(read <= segment.bytes)
    return check
  }

  @Test func `an intact segment has no corruption, and all of its records are counted`() throws {
    let (fixture, segment, _) = try filled()
    let check = try checked(fixture.disk, segment)
    #expect(check.damages.isEmpty && check.frames == 20 && check.records == 60)
  }

  @Test func `a flipped bit loses only the batch that contains it`() throws {
    let (fixture, segment, starts) = try filled()
    let path = SegmentFiles.records(segment.shard, segment.baseOffset)
    for position in stride(from: 0, to: segment.bytes, by: isLong ? 1 : 19) {
      let disk = fixture.disk.copy()
      disk.spoil(path, at: position, by: 1 << (position % 8))
      let check = try checked(disk, segment)
      let batch = starts.lastIndex { $0 <= position }!
      let lost = check.damages.filter { !$0.lost.isEmpty }
      #expect(lost.count == 1 && check.damages.count == 1, "byte \(position)")
      #expect(lost.first?.lost == Offset(UInt64(3 * batch))..<Offset(UInt64(3 * batch + 3)))
      #expect(lost.first?.position == starts[batch])
      #expect(check.frames == 19)
    }
  }

  @Test func `each of several corruptions is reported`() throws {
    let (fixture, segment, starts) = try filled()
    let path = SegmentFiles.records(segment.shard, segment.baseOffset)
    // Corrupt one header, one payload and two consecutive headers.
    for start in [starts[2] + 10, starts[7] + 80, starts[11] + 1, starts[12] + 1] {
      fixture.disk.spoil(path, at: start)
    }
    let check = try checked(fixture.disk, segment)
    #expect(check.damages.map(\.position) == [starts[2], starts[7], starts[11]])
    let lost: [Range<UInt64>] = [6..<9, 21..<24, 33..<39]
    #expect(check.damages.map { $0.lost.lowerBound.rawValue..<$0.lost.upperBound.rawValue } == lost)
  }

  @Test func `a file truncated at any byte loses the records after that byte`() throws {
    let (fixture, segment, starts) = try filled()
    let path = SegmentFiles.records(segment.shard, segment.baseOffset)
    let bytes = fixture.disk.bytes(of: path)
    for size in stride(from: 0, to: segment.bytes, by: isLong ? 13 : 101) {
      let disk = fixture.disk.copy()
      disk.replace(path, with: Array(bytes[..<size]))
      let check = try checked(disk, segment)
      #expect(check.damages.last?.lost.upperBound == segment.endOffset)
      let lost = check.damages.reduce(0) { $0 + $1.lost.count }
      #expect(lost >= 60 - 3 * starts.count { $0 < size } && lost <= 63 - 3 * check.frames)
    }
  }
}

extension Range where Bound == Offset {
  fileprivate var count: Int { upperBound.distance(from: lowerBound) }
}
