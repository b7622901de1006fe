// Compares records that pass through peer messages with the same records handled locally.
import NIOCore
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage

@Suite struct MessageReferenceTests {
  private func expectSame(_ found: FrameChunk, _ chunk: FrameChunk) {
    #expect(found.start == chunk.start && found.end == chunk.end)
    #expect(found.byteCount == chunk.byteCount && found.hasOpaque == chunk.hasOpaque)
    let bytes = { (chunk: FrameChunk) in chunk.buffers.flatMap { Array($0.readableBytesView) } }
    #expect(bytes(found) == bytes(chunk))
  }

  @Test(arguments: seeds())
  func `records that are read or followed through a peer equal the local records`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    for _ in 0..<10 {
      let frames = random.frames(1 + random.below(9), from: Offset(random.anySize() >> 8))
      let chunk = FrameChunk(frames.map(\.frame))
      var answer = ByteBuffer()
      ReadOutcome.frames(chunk).write(into: &answer)
      var reader = PeerReader(answer)
      guard case .frames(let read) = try ReadOutcome(&reader),
        case .records(let followed) = try FeedEvent(FeedEvent.records(chunk).message)
      else {
        Issue.record("the message did not decode as records")
        return
      }
      expectSame(read, chunk)
      expectSame(followed, chunk)
    }
  }

  @Test(arguments: seeds()) func `a forwarded batch seals to the same bytes as a local one`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    for sample in random.frames(20, from: Offset(random.anySize() >> 8)) {
      let place = sample.frame
      func sealed(_ draft: consuming FrameDraft) -> ByteBuffer {
        draft.seal(
          shard: place.shard, baseOffset: place.baseOffset, epoch: place.epoch,
          timestamp: place.timestamp
        ).bytes
      }
      let carried = RetryableDraft(sample.draft.reopened())
      // The draft may first be sealed by a local owner, and is then sent to two remote owners in turn.
      if random.oneIn(2) { #expect(sealed(carried.nextDraft()) == place.bytes) }
      for _ in 0..<2 {
        let call = PeerCall.append(carried.frame(for: place.shard), AppendCondition())
        let message = call.message(of: place.shard, within: .seconds(1))
        guard case .append(let frame, _) = try PeerCall.read(message).call else {
          Issue.record("the message did not decode as an append")
          return
        }
        #expect(sealed(FrameDraft(reopening: frame)) == place.bytes)
      }
    }
  }
}
