// Encodes the result of a step as frames: state for the journal, output for its stream, and dead letters.
import EngineCore
import NIOCore
import RunJournals
import Wire

/// Collects the frames of one commit.
struct StepFrames {
  /// A record that does not fit into a frame of the store.
  struct Oversized {
    var stream: String
    var bytes: Int
  }

  /// The content types of the records that hold an element of `StepResult.changes`: its last piece, and earlier ones.
  static let stateType: StaticString = "state"
  static let statePieceType: StaticString = "state-piece"
  /// The part of a frame that is reserved for its header and position.
  private static let overheadBytes = 64 << 10

  private let extras: FrameExtras
  private let journal: ShardID
  private let recordBytesMax: Int
  /// The size at which a new frame is started. The rest of the store's limit is left for the position.
  private let frameBytesMax: Int
  /// In order of creation, so the state comes first if it is added first.
  private(set) var frames: [TargetFrame] = []
  private var open: [ShardID: Int] = [:]
  /// The records that were left out.
  private(set) var oversized: [Oversized] = []

  init(journal: ShardID, extras: FrameExtras, storeFrameBytesMax: Int) {
    self.journal = journal
    self.extras = extras
    frameBytesMax = min(2 << 20, storeFrameBytesMax / 2)
    recordBytesMax = max(frameBytesMax, storeFrameBytesMax - Self.overheadBytes)
  }

  var byteCount: Int { frames.reduce(0) { $0 + $1.builder.byteCount } }

  /// Returns the index of a frame of `shard` that has room for `bytes`.
  private mutating func frame(of shard: ShardID, for bytes: Int) -> Int {
    if let index = open[shard], frames[index].builder.byteCount + bytes <= frameBytesMax {
      return index
    }
    frames.append(
      TargetFrame(shard: shard, builder: FrameBuilder(extras: extras, valuesBytesHint: bytes)))
    open[shard] = frames.count - 1
    return frames.count - 1
  }

  /// Adds state changes. Even without any, the commit is then written to the journal as a group.
  mutating func add(state changes: [ByteBuffer]) {
    precondition(frames.isEmpty, "state must precede the other frames")
    if changes.isEmpty {
      let index = frame(of: journal, for: 4)
      Array("null".utf8).withUnsafeBytes { frames[index].builder.appendPlain($0) }
    }
    for var change in changes {
      repeat {
        let piece = change.readSlice(length: min(change.readableBytes, frameBytesMax)) ?? change
        let type = change.readableBytes > 0 ? Self.statePieceType : Self.stateType
        var attributes = RecordAttributes()
        attributes.contentType = UnsafeRawBufferPointer(
          start: type.utf8Start, count: type.utf8CodeUnitCount)
        let index = frame(of: journal, for: piece.readableBytes)
        piece.withUnsafeReadableBytes { frames[index].builder.append($0, attributes) }
      } while change.readableBytes > 0
    }
  }

  /// - Parameter keylessShard: The index of the shard for records without a key.
  mutating func add(output: [OutputRecord], to stream: Stream, keylessShard: Int) {
    for record in output {
      let bytes = record.value.readableBytes + (record.key?.readableBytes ?? 0)
      guard bytes <= recordBytesMax else {
        oversized.append(Oversized(stream: stream.name, bytes: bytes))
        continue
      }
      let hash =
        stream.shards.count == 1 ? nil : record.key?.withUnsafeReadableBytes { KeyHash.xxh64($0) }
      let shard =
        hash.map(stream.shard(forKeyHash:)) ?? stream.shards[keylessShard % stream.shards.count]
      let index = frame(of: shard.id, for: bytes)
      record.append(to: &frames[index].builder)
    }
  }

  /// Adds each rejected record as it was appended, with headers that give its origin and the reason.
  mutating func add(
    deadLetters rejected: [RejectedRecord], of step: ContinuousStep, inputs: [Stream],
    from query: ContinuousQuery, to stream: Stream
  ) {
    func headers(_ record: RejectedRecord) -> [(String, String)] {
      let all = DeadLetterHeaders.make(
        owner: (query.kind.rawValue, query.name), stream: inputs[record.input].name,
        origin: (record.shard, record.offset), reason: record.reason.name, message: record.message)
      // A row that a stage of a view has computed has no position in a stream.
      guard query.kind == .view, record.stored != nil else { return all }
      return all.filter {
        !["millrace-stream", "millrace-shard", "millrace-offset"].contains($0.0)
      }
    }
    var inBatches: [InputShard: [Offset: RejectedRecord]] = [:]
    for record in rejected {
      guard let stored = record.stored else {
        inBatches[InputShard(input: record.input, shard: record.shard), default: [:]][
          record.offset] = record
        continue
      }
      stored.value.withUnsafeReadableBytes { value in
        (stored.key ?? ByteBuffer()).withUnsafeReadableBytes { key in
          var attributes = RecordAttributes()
          if stored.key != nil { attributes.key = key }
          add(deadLetter: value, attributes, headers(record), fromShard: record.shard, to: stream)
        }
      }
    }
    for batch in step.batches {
      let records = batch.records
      guard let wanted = inBatches[InputShard(input: batch.input, shard: records.shard)] else {
        continue
      }
      records.chunk.forEachRecord(from: records.range.lowerBound) { view in
        guard let record = wanted[view.offset] else { return true }
        let source = inputs[batch.input]
        if source.shards[record.shard].isKeptDelete(key: view.key, at: view.offset) {
          let erased = DeadLetterHeaders.make(
            owner: (query.kind.rawValue, query.name), stream: source.name,
            origin: (record.shard, record.offset), reason: "erased",
            message: DeadLetterHeaders.erasedMessage)
          Array("null".utf8).withUnsafeBytes {
            add(deadLetter: $0, RecordAttributes(), erased, fromShard: record.shard, to: stream)
          }
          return true
        }
        let attributes = RecordAttributes(of: view)
        add(
          deadLetter: view.value, attributes, headers(record), fromShard: record.shard, to: stream)
        return true
      }
    }
  }

  private mutating func add(
    deadLetter value: UnsafeRawBufferPointer, _ original: RecordAttributes,
    _ headers: [(String, String)], fromShard source: Int, to stream: Stream
  ) {
    let addedBytes = headers.reduce(0) { $0 + $1.0.utf8.count + $1.1.utf8.count }
    let bytes = original.headers.reduce(value.count + addedBytes + (original.key?.count ?? 0)) {
      $0 + $1.name.count + $1.value.count
    }
    guard bytes <= recordBytesMax else {
      return oversized.append(Oversized(stream: stream.name, bytes: bytes))
    }
    let shard =
      original.key.map { stream.shard(forKeyHash: KeyHash.xxh64($0)) }
      ?? stream.shards[source % stream.shards.count]
    let index = frame(of: shard.id, for: bytes)
    frames[index].builder.append(value, original, adding: headers)
  }
}
