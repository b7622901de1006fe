// Tests frame annexes, and copying records to another producer.
import NIOCore
import Samples
import Testing

@testable import Wire

@Suite struct AnnexTests {
  @Test func `an annex that does not fit is rejected`() {
    func damage(_ size: UInt32, _ change: (inout [UInt8]) -> Void = { _ in }) -> FrameDamage? {
      var builder = FrameBuilder(valuesBytesHint: 0)
      Sample("1").add(to: &builder)
      var bytes = builder.finish(annex: ByteBuffer(string: "abc")).sealedAtZero.bytes.array
      bytes[bytes.count - 4] = UInt8(truncatingIfNeeded: size)
      bytes[bytes.count - 1] = UInt8(truncatingIfNeeded: size >> 24)
      change(&bytes)
      forge(&bytes)
      do {
        _ = try Frame(checking: ByteBuffer(bytes: bytes))
        return nil
      } catch { return error }
    }
    #expect(damage(3) == nil)
    #expect(damage(2) == .field("meta"))
    #expect(damage(4) == .field("value length"))
    #expect(damage(5) == .field("annex"))
    #expect(damage(.max) == .field("annex"))
    #expect(damage(3) { $0[FrameLayout.atFlags] = 1 } == .field("meta"))
    // The frame is too short for the annex's size field.
    #expect(
      damage(3) {
        $0.removeLast(5)
        $0[FrameLayout.atLength] = UInt8($0.count)
      } == .field("count"))
  }

  @Test func `a sequence number given to finish replaces the first`() throws {
    let digest = BodyDigest(high: 1, low: 2)
    var stamp = ProducerStamp(id: "p", epoch: 7, sequence: 0)
    var builder = FrameBuilder(
      extras: FrameExtras(producer: stamp, idempotencyKey: "k", digest: digest),
      valuesBytesHint: 0)
    Sample("1").add(to: &builder)
    let frame = builder.finish(sequence: .max - 1).sealedAtZero
    stamp.sequence = .max - 1
    let expected = FrameExtras(producer: stamp, idempotencyKey: "k", digest: digest)
    #expect(try Frame(checking: frame.bytes).extras == expected)
  }

  @Test func `a sequence without a producer traps`() async {
    await #expect(processExitsWith: .failure) {
      var builder = FrameBuilder(valuesBytesHint: 0)
      Sample("1").add(to: &builder)
      _ = builder.finish(sequence: 1)
    }
  }

  @Test(arguments: 0..<20 as Range<UInt64>) func `records are copied with another producer`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    for _ in 0..<20 {
      let samples = (0..<(random.below(9) + 1)).map { _ in random.sample() }
      var extras = random.extras()
      if extras.idempotencyKey != nil { extras = .none }
      let frame = random.frame(samples, extras: extras, annex: random.annex())
      let stamp = ProducerStamp(id: random.jsonString(), epoch: random.next(), sequence: 5)
      let annex = random.annex()
      let draft = FrameDraft(copying: frame.bytes, producer: stamp, annex: annex)
      let copy = try Frame(checking: draft.sealedAtZero.bytes)
      #expect(records(copy).map(\.1) == samples)
      #expect(copy.annex == annex && copy.extras.producer == stamp)
      #expect(copy.extras.digest == extras.digest ?? BodyDigest(high: 0, low: 0))
    }
  }

  @Test(arguments: 0..<20 as Range<UInt64>) func `a builder knows its frame's size`(seed: UInt64) {
    var random = Random(seed: seed)
    for isPlain in [true, false] {
      var builder = FrameBuilder(extras: random.extras(), valuesBytesHint: 0)
      for _ in 0...random.below(9) {
        let sample = isPlain ? Sample(random.json()) : random.sample()
        sample.add(to: &builder)
        if isPlain, random.oneIn(3) {
          withBytes(of: "1\n22") { builder.appendPlainRegion($0, lengths: [1, 2]) }
        }
        var copy = builder
        let expected = builder.byteCount
        #expect(copy.finish().byteCount == expected)
      }
    }
  }
}
