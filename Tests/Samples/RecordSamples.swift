// Generates records and frames of every kind from a seed.
import NIOCore
import Wire

/// A record with all optional attributes.
package struct Sample: Equatable, Sendable {
  package var value: [UInt8]
  package var key: [UInt8]?
  /// Alternating names and values.
  package var headers: [[UInt8]] = []
  package var contentType: [UInt8]?

  package init(
    _ value: String, key: String? = nil, headers: [String] = [], contentType: String? = nil
  ) {
    self.value = Array(value.utf8)
    self.key = key.map { Array($0.utf8) }
    self.headers = headers.map { Array($0.utf8) }
    self.contentType = contentType.map { Array($0.utf8) }
  }

  package init(_ record: RecordView) {
    value = Array(record.value)
    key = record.key.map { Array($0) }
    contentType = record.contentType.map { Array($0) }
    record.forEachHeader { headers += [Array($0), Array($1)] }
  }

  /// Whether the record is JSON without other attributes.
  package var isPlain: Bool { key == nil && headers.isEmpty && contentType == nil }

  package func add(to builder: inout FrameBuilder) {
    // The slices below point into this one buffer.
    let store = value + (key ?? []) + (contentType ?? []) + headers.joined()
    store.withUnsafeBytes { bytes in
      var position = 0
      func slice(_ part: [UInt8]) -> UnsafeRawBufferPointer {
        defer { position += part.count }
        return UnsafeRawBufferPointer(rebasing: bytes[position..<(position + part.count)])
      }
      let value = slice(value)
      var attributes = RecordAttributes()
      attributes.key = key.map(slice)
      attributes.contentType = contentType.map(slice)
      let parts = headers.map(slice)
      attributes.headers = stride(from: 0, to: parts.count, by: 2).map {
        (parts[$0], parts[$0 + 1])
      }
      builder.append(value, attributes)
    }
  }
}

/// A frame together with the records and options that it was built from.
package struct SampleFrame: Sendable {
  package let frame: Frame
  package let samples: [Sample]
  /// The frame before sealing.
  package let draft: FrameDraft
}

extension Random {
  package mutating func sample() -> Sample {
    var sample = Sample(value())
    if oneIn(2) { return sample }
    if oneIn(2) { sample.key = bytes(below(20)) }
    if oneIn(3) { sample.headers = (0..<(2 * (below(3) + 1))).map { _ in bytes(below(9)) } }
    if oneIn(4) {
      sample.contentType = Array("a/b".utf8)
      sample.value = bytes(below(300))
    }
    return sample
  }

  /// Generates a frame with a few records. In half of the frames, all records are plain.
  package mutating func samples() -> [Sample] {
    let isPlain = oneIn(2)
    return (0...below(5)).map { _ in isPlain ? Sample(value()) : sample() }
  }

  package mutating func extras() -> FrameExtras {
    let producer =
      oneIn(2) ? ProducerStamp(id: jsonString(), epoch: anySize(), sequence: anySize()) : nil
    let key = oneIn(2) ? jsonString() : nil
    if producer == nil, key == nil { return .none }
    let digest = BodyDigest(high: next(), low: next())
    return FrameExtras(producer: producer, idempotencyKey: key, digest: digest)
  }

  package mutating func annex() -> ByteBuffer? {
    oneIn(2) ? nil : ByteBuffer(bytes: bytes(below(40)))
  }

  package mutating func draft(
    _ samples: [Sample], extras: FrameExtras = .none, annex: ByteBuffer? = nil
  ) -> FrameDraft {
    var builder = FrameBuilder(extras: extras, valuesBytesHint: below(1000))
    for sample in samples { sample.add(to: &builder) }
    return builder.finish(annex: annex)
  }

  package mutating func frame(
    _ samples: [Sample], extras: FrameExtras = .none, annex: ByteBuffer? = nil
  ) -> Frame {
    draft(samples, extras: extras, annex: annex).seal(
      shard: ShardID(anySize()), baseOffset: Offset(next() >> 1), epoch: Epoch(anySize()),
      timestamp: Timestamp(milliseconds: Int64(truncatingIfNeeded: next())))
  }

  /// Generates consecutive frames of one shard. Some have the same timestamp.
  package mutating func frames(_ count: Int, from start: Offset = .zero) -> [SampleFrame] {
    var frames: [SampleFrame] = []
    var time: Int64 = 1_767_225_600_000
    for _ in 0..<count {
      let samples = samples()
      let draft = draft(samples, extras: extras(), annex: annex())
      time += Int64(below(3))
      let frame = draft.reopened().seal(
        shard: ShardID(1), baseOffset: frames.last?.frame.endOffset ?? start, epoch: Epoch(1),
        timestamp: Timestamp(milliseconds: time))
      frames.append(SampleFrame(frame: frame, samples: samples, draft: draft))
    }
    return frames
  }
}

extension FrameDraft {
  package var sealedAtZero: Frame {
    seal(
      shard: ShardID(1), baseOffset: .zero, epoch: Epoch(1), timestamp: Timestamp(milliseconds: 0))
  }
}
