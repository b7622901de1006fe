// Checks that a source's target streams hold every record up to its state exactly once, in order within each shard.
import Engine
import Wire

/// Receives each record of the target streams once, and every state that was reported as durable.
final class TargetModel {
  private let streams: Int
  /// The offset up to which each shard has been read.
  private var positions: [ShardID: Offset] = [:]
  private var last: [ShardID: SourceRecord] = [:]
  /// Indexed by generation.
  private var readings: [Reading] = []

  private struct Reading {
    /// The newest state that was reported as durable.
    var reported: SourceState
    /// For each stream, the number of records that were verified to be contiguous.
    var whole: [Int]
    /// For each stream, the indices of the records read since then, in shard order.
    var found: [[Int]]
  }

  init(streams: Int) { self.streams = streams }

  func position(in shard: ShardID) -> Offset { positions[shard] ?? .zero }
  func reported(_ generation: Int) -> SourceState { reading(generation).reported }

  private func reading(_ generation: Int) -> Reading {
    while readings.count <= generation {
      let none = SourceState(streams: streams)
      readings.append(
        Reading(reported: none, whole: none.counts, found: Array(repeating: [], count: streams)))
    }
    return readings[generation]
  }

  func report(_ state: SourceState, _ generation: Int) {
    if reading(generation).reported.isBehind(state) { readings[generation].reported = state }
  }

  /// Consumes a shard's next records. Returns a description of the first wrong one, if any.
  func read(_ chunk: FrameChunk, from: Offset, in shard: Shard, of stream: Int) -> String? {
    var mismatch: String?
    chunk.forEachRecord(from: from) { record in
      mismatch = take(record, in: shard, of: stream)
      return mismatch == nil
    }
    positions[shard.id] = chunk.end
    return mismatch
  }

  private func take(_ view: RecordView, in shard: Shard, of stream: Int) -> String? {
    guard let record = SourceRecord(view.value), record.stream == stream else {
      return "offset \(view.offset) holds \(String(decoding: view.value, as: UTF8.self))"
    }
    if let last = last[shard.id],
      (record.generation, record.index) <= (last.generation, last.index)
    {
      return "offset \(view.offset) holds \(record), after \(last)"
    }
    last[shard.id] = record
    _ = reading(record.generation)
    readings[record.generation].found[stream].append(record.index)
    return nil
  }

  /// Describes the records that would be duplicated or lost if the source resumed from `state`, or returns nil. Call
  /// this only when all records have been read and no run is writing.
  func compare(with state: SourceState, _ generation: Int) -> String? {
    _ = reading(generation)
    for known in readings.indices {
      for stream in 0..<streams {
        let start = readings[known].whole[stream]
        let found = readings[known].found[stream].sorted()
        let end = start + found.count
        let least =
          known == generation ? state.counts[stream] : readings[known].reported.counts[stream]
        let isComplete = found.elementsEqual(start..<end)
        guard isComplete, known == generation ? end == least : end >= least else {
          return "stream \(stream) of generation \(known) has \(start) records and \(found), "
            + "the state is \(least)"
        }
        readings[known].whole[stream] = end
        readings[known].found[stream] = []
      }
    }
    return nil
  }
}
