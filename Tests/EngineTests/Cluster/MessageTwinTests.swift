// Records by way of another node, held against the same records on this one.
import NIOCore
import Samples
import Testing
import Wire

@testable import Engine
@testable import Storage

@Suite struct MessageTwinTests {
  private func expectSame(_ found: FrameChunk, _ chunk: FrameChunk) {
    #expect(found.start == chunk.start && found.end == chunk.end)
    #expect(found.byteCount == chunk.byteCount && found.hasOpaque == chunk.hasOpaque)
    let bytes = { (chunk: FrameChunk) in chunk.buffers.flatMap { Array($0.readableBytesView) } }
    #expect(bytes(found) == bytes(chunk))
  }

  @Test(arguments: seeds()) func `what another node read, or follows, is what is read here`(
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
        Issue.record("records came as something else")
        return
      }
      expectSame(read, chunk)
      expectSame(followed, chunk)
    }
  }

  @Test(arguments: seeds()) func `a batch that an owner got from another node is as its own`(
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
      // An owner here has let it go; then others there are asked, one after another.
      if random.oneIn(2) { #expect(sealed(carried.nextDraft()) == place.bytes) }
      for _ in 0..<2 {
        let call = PeerCall.append(carried.frame(for: place.shard), AppendCondition())
        let message = call.message(of: place.shard, within: .seconds(1))
        guard case .append(let frame, _) = try PeerCall.read(message).call else {
          Issue.record("an append came as something else")
          return
        }
        #expect(sealed(FrameDraft(reopening: frame)) == place.bytes)
      }
    }
  }
}
