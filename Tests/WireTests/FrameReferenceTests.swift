// Compares the optimized frame code with a simple reference writer and reader.
import NIOCore
import Samples
import Testing

@testable import Wire

@Suite struct FrameReferenceTests {
  // MARK: Building

  /// Adds records as an append does, either singly or as a region of lines.
  private struct Steps {
    var builder: FrameBuilder
    var samples: [Sample] = []
    /// The calls in order, for failure messages.
    var names: [String] = []

    mutating func add(_ random: inout Random) {
      let isPlain = samples.allSatisfy(\.isPlain)
      switch random.below(isPlain ? 8 : 4) {
      case 0 where !isPlain || random.oneIn(4):
        let sample = random.sample()
        sample.add(to: &builder)
        note([sample], "append")
      case 0, 1, 2, 3:
        let sample = Sample(random.value())
        if random.oneIn(2) {
          withBytes(of: sample.value) { builder.appendPlain($0) }
          note([sample], "appendPlain")
        } else {
          sample.add(to: &builder)
          note([sample], "append plain")
        }
      default:
        let values = (0...random.below(3)).map { _ in random.value() }
        let end = random.element(of: ["\n", ""])
        withBytes(of: values.joined(separator: "\n") + end) {
          builder.appendPlainRegion($0, lengths: values.map { UInt32($0.utf8.count) })
        }
        note(values.map { Sample($0) }, "region of \(values.count)")
      }
    }

    private mutating func note(_ added: [Sample], _ name: String) {
      samples += added
      names.append(name)
    }
  }

  @Test(arguments: seeds()) func `a frame does not depend on how its records were added`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    for _ in 0..<40 {
      var steps = Steps(builder: FrameBuilder(valuesBytesHint: random.below(300)))
      for _ in 0...random.below(4) {
        steps.add(&random)
        #expect(steps.builder.count == steps.samples.count, "\(steps.names)")
        #expect(steps.builder.byteCount == Truth.frame(steps.samples).count, "\(steps.names)")
      }
      let frame = steps.builder.finish().sealedAtZero
      try #require(frame.bytes.array == Truth.frame(steps.samples), "\(steps.names)")
      let checked = try Frame(checking: frame.bytes)
      #expect(records(checked).map(\.1) == steps.samples, "\(steps.names)")
    }
  }

  @Test(arguments: seeds()) func `copying or restamping records equals building them again`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    for _ in 0..<20 {
      let samples = random.samples()
      var extras = random.extras()
      if extras.idempotencyKey != nil { extras = .none }
      let first = random.draft(samples, extras: extras, annex: random.annex()).sealedAtZero
      let stamp = ProducerStamp(
        id: random.jsonString(), epoch: random.anySize(), sequence: random.anySize())
      let annex = random.annex()
      extras.digest = extras.digest ?? BodyDigest(high: 0, low: 0)
      extras.producer = stamp
      let whole = random.draft(samples, extras: extras, annex: annex).sealedAtZero
      let copy = FrameDraft(copying: first.bytes, producer: stamp, annex: annex)
      #expect(copy.sealedAtZero.bytes == whole.bytes)
      extras.producer?.sequence = random.next()
      var builder = FrameBuilder(extras: extras, valuesBytesHint: 0)
      for sample in samples { sample.add(to: &builder) }
      let late = builder.finish(sequence: stamp.sequence, annex: annex)
      #expect(late.sealedAtZero.bytes == whole.bytes)
    }
  }

  @Test(arguments: seeds()) func `resealing or moving a frame equals sealing it there first`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    let frames = random.frames(1 + random.below(8), from: Offset(random.anySize() >> 8))
    let epoch = Epoch(random.anySize())
    let expected = frames.map { sample in
      sample.draft.reopened().seal(
        shard: sample.frame.shard, baseOffset: sample.frame.baseOffset, epoch: epoch,
        timestamp: sample.frame.timestamp
      ).bytes
    }
    #expect(FrameChunk(frames.map(\.frame)).frames(under: epoch).map(\.bytes) == expected)
    for (sample, expected) in zip(frames, expected) {
      let again = FrameDraft(reopening: sample.draft.reopened().sealedAtZero)
      let frame = again.seal(
        shard: sample.frame.shard, baseOffset: sample.frame.baseOffset, epoch: epoch,
        timestamp: sample.frame.timestamp)
      #expect(frame.bytes == expected)
    }
  }

  // MARK: Chunks

  /// Builds a chunk from the same frames with each available method.
  private func chunks(_ frames: [Frame], _ random: inout Random) throws -> [FrameChunk] {
    let start = frames[0].baseOffset
    var checked = FrameChunk(emptyAt: start)
    var trusted = FrameChunk(emptyAt: start)
    var joined = FrameChunk(emptyAt: start)
    var next = 0
    while next < frames.count {
      let run = frames[next..<min(frames.count, next + 1 + random.below(4))]
      next = run.endIndex
      var bytes = ByteBuffer(bytes: run.flatMap(\.bytes.array))
      trusted.append(
        trusted: bytes, start: run.first!.baseOffset, end: run.last!.endOffset,
        hasOpaque: run.contains { $0.flags.contains(.opaque) })
      joined.append(FrameChunk(Array(run)))
      // A truncated frame at the end is left for the next read.
      if next < frames.count { bytes.writeBytes(frames[next].bytes.array.dropLast()) }
      let control = FrameDraft.control(random.element(of: [.trim, .epoch])).sealedAtZero.bytes
      let isBehindControl = random.oneIn(3)
      if isBehindControl { bytes = ByteBuffer(bytes: control.array + bytes.array) }
      let taken = try checked.append(checking: bytes)
      let whole = run.reduce(0) { $0 + $1.byteCount }
      #expect(taken == whole + (isBehindControl ? control.readableBytes : 0))
    }
    return [FrameChunk(frames), checked, trusted, joined]
  }

  @Test(arguments: seeds()) func `a chunk does not depend on how its frames were added`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    let samples = random.frames(1 + random.below(12), from: Offset(random.anySize() >> 8))
    let frames = samples.map(\.frame)
    let start = frames[0].baseOffset
    let all = samples.flatMap(\.samples)
    for chunk in try chunks(frames, &random) {
      #expect(chunk.start == start && chunk.end == start + all.count)
      #expect(chunk.byteCount == frames.reduce(0) { $0 + $1.byteCount })
      #expect(chunk.hasOpaque == all.contains { $0.contentType != nil })
      let skipped = random.below(all.count + 1)
      #expect(read(chunk, from: start + skipped) == Array(all[skipped...]))
      for _ in 0..<10 {
        let offset = start + random.below(all.count)
        let bytesMax = 1 + random.below(2 * chunk.byteCount)
        let part = chunk.part(from: offset, bytesMax: bytesMax)
        let expected = FrameChunk(Truth.part(of: frames, from: offset, bytesMax: bytesMax))
        #expect(part.start == expected.start && part.end == expected.end)
        #expect(part.byteCount == expected.byteCount && part.hasOpaque == expected.hasOpaque)
        #expect(part.buffers.flatMap(\.array) == expected.buffers.flatMap(\.array))
      }
    }
  }

  private func read(_ chunk: FrameChunk, from first: Offset) -> [Sample] {
    var samples: [Sample] = []
    chunk.forEachRecord(from: first) {
      samples.append(Sample($0))
      return true
    }
    return samples
  }
}

/// A bytewise implementation of docs/dev/formats.md.
private enum Truth {
  /// Encodes a frame without extras or an annex, with offset 0, shard 1, epoch 1 and timestamp 0.
  static func frame(_ samples: [Sample]) -> [UInt8] {
    let isPlain = samples.allSatisfy(\.isPlain)
    var values: [UInt8] = []
    var meta: [UInt8] = []
    for sample in samples {
      values += sample.value + [0x0a]
      meta += number(sample.value.count)
      if !isPlain { meta += attributes(of: sample) }
    }
    var frame = Array("MRF1".utf8)
    frame += little(72 + values.count + meta.count, 4) + little(0, 8)
    frame += little(1, 8) + little(0, 8) + little(1, 8) + little(0, 8)
    frame += little(samples.count, 4) + little(values.count, 4) + little(0, 2)
    let isOpaque = samples.contains { $0.contentType != nil }
    frame += [0, (isPlain ? 1 : 0) | (isOpaque ? 8 : 0)] + little(0, 12)
    frame += values + meta
    forge(&frame)
    return frame
  }

  private static func attributes(of sample: Sample) -> [UInt8] {
    var has: UInt8 = 0
    var bytes: [UInt8] = []
    if let key = sample.key {
      has |= 1
      bytes += number(key.count) + key
    }
    if !sample.headers.isEmpty {
      has |= 2
      bytes += number(sample.headers.count / 2)
      for part in sample.headers { bytes += number(part.count) + part }
    }
    if let type = sample.contentType {
      has |= 4
      bytes += number(type.count) + type
    }
    return [has] + bytes
  }

  private static func little(_ value: Int, _ bytes: Int) -> [UInt8] {
    (0..<bytes).map { UInt8(truncatingIfNeeded: value >> (8 * $0)) }
  }

  /// Encodes seven bits per byte, least significant first.
  private static func number(_ value: Int) -> [UInt8] {
    value < 128 ? [UInt8(value)] : [UInt8(value % 128) + 128] + number(value / 128)
  }

  /// Returns the frame that contains `offset` and the following frames, up to a total of `bytesMax`.
  static func part(of frames: [Frame], from offset: Offset, bytesMax: Int) -> [Frame] {
    var part: [Frame] = []
    var bytes = 0
    for frame in frames where frame.endOffset > offset {
      bytes += frame.byteCount
      if !part.isEmpty, bytes > bytesMax { break }
      part.append(frame)
    }
    return part
  }
}
