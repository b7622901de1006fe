// Tests the first byte of peer messages, which other versions rely on.
import NIOCore
import Testing

@testable import Engine

@Suite struct PeerMessageTypeTests {
  @Test func `the numbers are those of earlier releases`() {
    let types: [PeerMessageType] = [
      .shardCall, .nodeLoad, .catalogNotification, .trimNotification, .shardSurvey, .streamRanking,
      .nodeQuestion, .queryCall, .streamExpiry, .drain,
    ]
    #expect(types.map(\.rawValue) == [1, 100, 101, 102, 103, 104, 105, 119, 120, 200])
  }

  @Test func `only the matching type returns the body`() {
    let message = ByteBuffer(bytes: [200, 1])
    #expect(PeerMessageType.drain.body(of: message) == ByteBuffer(bytes: [1]))
    #expect(PeerMessageType.nodeLoad.body(of: message) == nil)
    #expect(PeerMessageType.drain.body(of: ByteBuffer()) == nil)
  }
}
