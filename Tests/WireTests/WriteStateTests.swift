// Tests the frames that close a shard or carry a `Stream-Seq`, and the encoding of their result.
import NIOCore
import Samples
import Testing
import Wire

@Suite struct `A write state` {
  private func checked(_ draft: FrameDraft) throws -> Frame {
    let frame = draft.seal(
      shard: ShardID(1), baseOffset: Offset(5), epoch: Epoch(1),
      timestamp: Timestamp(milliseconds: 9))
    return try Frame(checking: frame.bytes)
  }

  @Test func `survives frames, splitting and its own encoding`() throws {
    var random = Random(seed: 30)
    for _ in 0..<200 {
      let extras = random.extras()
      var expected = WriteState()
      expected.isClosed = random.oneIn(2)
      expected.closedBy = expected.isClosed ? extras.producer : nil
      if !expected.isClosed || random.oneIn(2) {
        expected.sequence = (0..<random.below(256)).map { _ in UInt8(random.below(256)) }
      }
      var builder = FrameBuilder(extras: extras, valuesBytesHint: 0)
      let value = [UInt8](repeating: UInt8(ascii: "1"), count: 900)
      for _ in 0..<4 { value.withUnsafeBytes { builder.appendPlain($0) } }
      let frame = try checked(
        builder.finish().with(closes: expected.isClosed, streamSequence: expected.sequence))
      #expect(frame.writeState == expected && frame.extras == extras && frame.count == 4)

      let pieces = try #require(frame.split(bytesMax: 2500))
      #expect(pieces.count > 1 && pieces.last?.writeState == expected)
      #expect(pieces.dropLast().allSatisfy { $0.writeState.isEmpty })

      var buffer = ByteBuffer()
      expected.write(into: &buffer)
      let bytes = Array(buffer.readableBytesView)
      #expect(WriteState(decoding: bytes) == expected)
      #expect(
        WriteState(decoding: bytes.dropLast()) == nil && WriteState(decoding: bytes + [0]) == nil)
    }
  }

  @Test func `from a close without records is hidden from readers`() throws {
    let stamp = ProducerStamp(id: "p", epoch: 2, sequence: 3)
    let frame = try checked(.close(by: stamp))
    #expect(frame.count == 0 && frame.writeState.isClosed && frame.writeState.closedBy == stamp)
    var chunk = FrameChunk([frame])
    #expect(try chunk.append(checking: frame.bytes) == frame.byteCount)
    #expect(chunk.isEmpty && chunk.buffers.isEmpty)
  }
}
