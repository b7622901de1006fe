// Encodes the checkpoint in a frame's annex, which records a run's position as of that frame's records.
import NIOCore
import Wire

/// Stored as JSON with the fields in this order. Absent fields are omitted.
///
///     {"commit":"12","generation":"0","part":"0","of":"2","target":"71","sequence":"5","place":…}
///     {"commit":"12","generation":"0","began":"1767225600000","ended":"1767225660000","repeats":"1","place":…}
///     {"commit":"13","generation":"0","patch":"8216392019283746,112,160022,MUEz"}
package struct RunCheckpoint: Equatable {
  /// Identifies one frame of a group. A group is written to the journal first and then copied to its target shards.
  package struct Part: Equatable {
    /// Starts at 0. The group is committed once its last part is in the journal.
    package var index: UInt64
    var count: UInt64
    /// The journal itself for a part that holds state, which is not copied.
    package var target: ShardID
    /// The producer sequence to use in the target shard, which deduplicates the copy.
    var sequence: UInt64
    /// In a journal that holds state, the offset of the previous complete commit. Recovery reads from there.
    var previous: Offset? = nil
  }
  /// Describes a run that completed successfully.
  package struct Finished: Equatable {
    package var began: Timestamp
    package var ended: Timestamp
    /// Whether the run did a full refresh of some streams, so that the next run emits all of their records again.
    package var isRepeating = false

    package init(began: Timestamp, ended: Timestamp, isRepeating: Bool = false) {
      self.began = began
      self.ended = ended
      self.isRepeating = isRepeating
    }
  }
  /// The commit number, which increases across all runs of a connector.
  package var commit: UInt64
  /// The generation of the connector's settings. A reset increments it, which invalidates older checkpoints.
  package var generation: UInt64
  package var part: Part? = nil
  /// Set only in the last checkpoint of a successful run.
  var finished: Finished? = nil
  /// The position to resume from, as JSON: a source's states or a sink's offsets. In a group, only the last part has
  /// it.
  package var position: ByteBuffer?
  /// Takes the place of `position`.
  var patch: PositionPatch? = nil

  package init(
    commit: UInt64, generation: UInt64, part: Part? = nil, finished: Finished? = nil,
    position: ByteBuffer? = nil
  ) {
    self.commit = commit
    self.generation = generation
    self.part = part
    self.finished = finished
    self.position = position
  }

  package var isLastPart: Bool { part.map { $0.index + 1 == $0.count } ?? true }
}

extension RunCheckpoint {
  package var encoded: ByteBuffer {
    var buffer = ByteBuffer()
    buffer.writeStaticString("{\"commit\":")
    JSONText.writeDecimalString(commit, into: &buffer)
    buffer.writeStaticString(",\"generation\":")
    JSONText.writeDecimalString(generation, into: &buffer)
    if let part {
      for (name, number) in [
        ("part", part.index), ("of", part.count), ("target", part.target.rawValue),
        ("sequence", part.sequence),
      ] {
        buffer.writeString(",\"\(name)\":")
        JSONText.writeDecimalString(number, into: &buffer)
      }
      if let previous = part.previous {
        buffer.writeStaticString(",\"previous\":")
        JSONText.writeDecimalString(previous.rawValue, into: &buffer)
      }
    }
    if let finished {
      for (name, time) in [("began", finished.began), ("ended", finished.ended)] {
        buffer.writeString(",\"\(name)\":")
        JSONText.writeDecimalString(UInt64(clamping: time.milliseconds), into: &buffer)
      }
      if finished.isRepeating { buffer.writeStaticString(",\"repeats\":\"1\"") }
    }
    if let position {
      buffer.writeStaticString(",\"place\":")
      buffer.writeImmutableBuffer(position)
    }
    if let patch { buffer.writeString(",\"patch\":\"\(patch.text)\"") }
    buffer.writeStaticString("}")
    return buffer
  }

  /// Returns nil if the annex is not a checkpoint.
  package init?(_ annex: ByteBuffer) {
    let read = annex.withUnsafeReadableBytes { bytes -> RunCheckpoint? in
      guard (try? JSONScanner.value(bytes)) != nil else { return nil }
      var numbers: [String: UInt64] = [:]
      var position: ByteBuffer?
      var patch: PositionPatch??
      JSONScanner.forEachMember(in: bytes) { name, range in
        let value = UnsafeRawBufferPointer(rebasing: bytes[range])
        if name == "place" { position = ByteBuffer(bytes: value) }
        if name == "patch" { patch = .some(value.asText.flatMap { PositionPatch($0) }) }
        numbers[name] = value.asText.flatMap { UInt64($0) }
        return true
      }
      guard let commit = numbers["commit"], let generation = numbers["generation"],
        patch != .some(nil)
      else { return nil }
      var part: Part?
      if let index = numbers["part"] {
        guard let count = numbers["of"], let target = numbers["target"],
          let sequence = numbers["sequence"], index < count
        else { return nil }
        part = Part(
          index: index, count: count, target: ShardID(target), sequence: sequence,
          previous: numbers["previous"].map { Offset($0) })
      }
      var finished: Finished?
      if let began = numbers["began"], let ended = numbers["ended"] {
        finished = Finished(
          began: Timestamp(milliseconds: Int64(clamping: began)),
          ended: Timestamp(milliseconds: Int64(clamping: ended)),
          isRepeating: numbers["repeats"] == 1)
      }
      var checkpoint = RunCheckpoint(
        commit: commit, generation: generation, part: part, finished: finished, position: position)
      checkpoint.patch = patch ?? nil
      return checkpoint
    }
    guard let read else { return nil }
    self = read
  }

  /// Extracts the generation from an otherwise unreadable checkpoint. Returns 0 if it has none.
  static func generation(ofUnreadable annex: ByteBuffer) -> UInt64 {
    annex.withUnsafeReadableBytes { bytes in
      var generation: UInt64?
      JSONScanner.forEachMember(in: bytes) { name, range in
        guard name == "generation" else { return true }
        generation = UnsafeRawBufferPointer(rebasing: bytes[range]).asText.flatMap { UInt64($0) }
        return false
      }
      return generation ?? 0
    }
  }
}

extension UnsafeRawBufferPointer {
  /// The contents of a validated JSON string, or nil for any other value.
  package var asText: String? { first == UInt8(ascii: "\"") ? JSONScanner.text(of: self) : nil }
}
