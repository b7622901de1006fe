// Builds the frames that consumers of a filter receive, so that their encoders need no knowledge of filters.
import NIOCore
import Wire

extension FrameChunk {
  /// Returns copies of the matching records, with their projected values if they have any. Each returned chunk is a
  /// run of consecutive offsets, and the records keep their keys, headers and timestamps.
  /// - Parameter matches: Records of this chunk, in offset order.
  package func copy(_ matches: [FilterResult.Match]) -> [FrameChunk] {
    guard let first = matches.first else { return [] }
    var runs = RunBuilder()
    var next = 0
    forEachRecord(from: first.offset) { record in
      guard record.offset == matches[next].offset else { return true }
      if let value = matches[next].value {
        value.withUnsafeReadableBytes { runs.append(record, value: $0, contentType: nil) }
      } else {
        runs.append(record, value: record.value, contentType: record.contentType)
      }
      next += 1
      return next < matches.count
    }
    runs.finishFrame()
    return runs.chunks
  }

  /// Returns the records in consecutive small chunks. Finding a record takes time in proportion to its position in its
  /// frame, so a consumer that takes few records at a time would need quadratic time for a large frame.
  package func pieces() -> [FrameChunk] {
    let recordsMax = 32
    guard end.distance(from: start) > recordsMax else { return [self] }
    var pieces: [FrameChunk] = []
    var runs = RunBuilder()
    forEachOffset(from: start) { offset, timestamp, record in
      runs.append(copying: record, at: offset, timestamp)
      let next = offset + 1
      if next == end || next.distance(from: start) % recordsMax == 0 {
        runs.finishFrame()
        pieces += runs.chunks
        runs = RunBuilder()
      }
      return true
    }
    return pieces
  }
}

private struct RunBuilder {
  private(set) var chunks: [FrameChunk] = []
  private var builder: FrameBuilder?
  private var start = Offset.zero
  private var timestamp = Timestamp(milliseconds: 0)

  mutating func append(
    _ record: RecordView, value: UnsafeRawBufferPointer, contentType: UnsafeRawBufferPointer?
  ) {
    prepareFrame(for: record.offset, record.timestamp, valueBytes: value.count)
    var attributes = RecordAttributes(of: record)
    attributes.contentType = contentType
    builder?.append(value, attributes)
  }

  /// - Parameter record: Nil for a placeholder.
  mutating func append(copying record: RecordView?, at offset: Offset, _ time: Timestamp) {
    prepareFrame(for: offset, time, valueBytes: record?.value.count ?? 0)
    builder?.append(copying: record)
  }

  private mutating func prepareFrame(for offset: Offset, _ time: Timestamp, valueBytes: Int) {
    guard builder.map({ start + $0.count }) != offset || timestamp != time else { return }
    finishFrame()
    builder = FrameBuilder(valuesBytesHint: valueBytes)
    (start, timestamp) = (offset, time)
  }

  mutating func finishFrame() {
    guard let draft = builder?.finish() else { return }
    builder = nil
    // The frame is never stored, so its shard and epoch are not used.
    let frame = draft.seal(
      shard: ShardID(0), baseOffset: start, epoch: Epoch(0), timestamp: timestamp)
    if chunks.last?.end == start {
      chunks[chunks.count - 1].append(frame)
    } else {
      chunks.append(FrameChunk([frame]))
    }
  }
}

extension Delivery.Piece {
  /// Removes the picks whose records are erased, and returns their offsets. A piece without picks must be discarded.
  package mutating func removeErased() -> [Offset] {
    let offsets = chunk.erasedOffsets(in: picks[0].offset..<(picks[picks.count - 1].offset + 1))
    guard !offsets.isEmpty else { return [] }
    let erased = Set(offsets)
    defer { picks.removeAll { erased.contains($0.offset) } }
    return picks.map(\.offset).filter(erased.contains)
  }

  /// Returns the picks that are in `matches`, with their projected values.
  /// - Parameter matches: A subset of the picks, in offset order.
  package func keeping(_ matches: [FilterResult.Match]) -> [Delivery.Piece] {
    var remaining = picks[...]
    let kept = matches.map { match in
      remaining = remaining.drop { $0.offset < match.offset }
      return remaining.removeFirst()
    }
    guard matches.first?.value != nil else {
      return kept.isEmpty
        ? [] : [Self(track: track, shardIndex: shardIndex, chunk: chunk, picks: kept)]
    }
    var end = 0
    return chunk.copy(matches).map { run in
      let start = end
      end += run.end.distance(from: run.start)
      return Self(track: track, shardIndex: shardIndex, chunk: run, picks: Array(kept[start..<end]))
    }
  }
}
