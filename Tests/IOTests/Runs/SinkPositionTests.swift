// Tests how a sink's position is stored, parsed and adjusted to the stream.
import NIOCore
import Testing
import Wire

@testable import ConnectorRuntime
@testable import IO

struct SinkPositionTests {
  @Test func `a position round-trips, and an incomplete one is rejected`() {
    var position = SinkPosition()
    #expect(SinkPosition(position.document) == position)
    position.stream = StreamPosition(incarnation: 7, offsets: [Offset(5), Offset(.max)])
    position.hasEchoed = true
    #expect(SinkPosition(position.document) == position)
    let text = String(buffer: position.document)
    for (part, other) in [(#""5""#, #""five""#), (#""7""#, #""seven""#), ("true", "1")] {
      let damaged = text.replacing(part, with: other)
      #expect(damaged != text && SinkPosition(ByteBuffer(string: damaged)) == nil, "\(damaged)")
    }
  }

  @Test func `only offsets beyond a shard's tail are moved back to it`() {
    var position = StreamPosition(incarnation: 1, offsets: [Offset(100), Offset(7), Offset(5)])
    let cut = position.cut(to: [Offset(80), Offset(7), Offset(9)])
    #expect(position.offsets == [Offset(80), Offset(7), Offset(5)])
    #expect(cut.map(\.shard) == [0] && cut.map(\.was) == [Offset(100)])
    let again = position.cut(to: [Offset(80), Offset(7), Offset(9)])
    #expect(again.isEmpty)
  }
}
