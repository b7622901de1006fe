// Tests how a sink's position is stored, parsed and adjusted to the stream.
import NIOCore
import Testing
import Wire

@testable import IO

struct SinkPlaceTests {
  @Test func `a position round-trips, and an incomplete one is rejected`() {
    var place = SinkPlace()
    #expect(SinkPlace(place.document) == place)
    place.stream = StreamPlace(incarnation: 7, offsets: [Offset(5), Offset(.max)])
    place.hasEchoed = true
    #expect(SinkPlace(place.document) == place)
    let text = String(buffer: place.document)
    for (part, other) in [(#""5""#, #""five""#), (#""7""#, #""seven""#), ("true", "1")] {
      let damaged = text.replacing(part, with: other)
      #expect(damaged != text && SinkPlace(ByteBuffer(string: damaged)) == nil, "\(damaged)")
    }
  }

  @Test func `only offsets beyond a shard's tail are moved back to it`() {
    var place = StreamPlace(incarnation: 1, offsets: [Offset(100), Offset(7), Offset(5)])
    let cut = place.cut(to: [Offset(80), Offset(7), Offset(9)])
    #expect(place.offsets == [Offset(80), Offset(7), Offset(5)])
    #expect(cut.map(\.shard) == [0] && cut.map(\.was) == [Offset(100)])
    let again = place.cut(to: [Offset(80), Offset(7), Offset(9)])
    #expect(again.isEmpty)
  }
}
