// Tests that bundled calls behave as if each had been sent on its own.
import Engine
import NIOCore
import Samples
import Testing
import Wire

@testable import Gateway

extension TestNode {
  /// Makes all calls in one event-loop iteration, and yields each result with its call's index.
  fileprivate func burst(
    _ calls: [(text: String, time: Duration)], to other: TestNode
  ) -> AsyncStream<(index: Int, text: String)> {
    let (answers, continuation) = AsyncStream.makeStream(of: (index: Int, text: String).self)
    executor.execute { [self] in
      for (index, call) in calls.enumerated() {
        peers.call(other.id, ByteBuffer(string: call.text), within: call.time, on: executor) {
          continuation.yield((index, $0.text))
        }
      }
    }
    return answers
  }

  /// Connects and makes two calls. The second result arrives after the peer has confirmed that it supports bundles.
  fileprivate func meet(_ other: TestNode) async {
    for _ in 0..<2 { #expect(await call(other, "hello").text == "hello") }
    other.host.received.withLock { $0 = [] }
  }
}

private let long = Duration.seconds(120)

struct PeerBundleTests {
  @Test(arguments: seeds()) func `each call gets its own result, and small calls arrive in order`(
    seed: UInt64
  ) async throws {
    try await withNodes { one, two in
      var random = Random(seed: seed)
      await one.meet(two)
      for _ in 0..<10 {
        var (calls, expected) = ([(text: String, time: Duration)](), [Int: String]())
        for index in 0...random.below(60) {
          let bytes = random.below(random.element(of: [1, 100, 1000, 5000, 40_000]))
          let isAsking = random.oneIn(4)
          let fill = String(repeating: "b", count: bytes)
          let text = isAsking ? "bytes \(bytes) \(index)" : "\(index) \(fill)"
          calls.append((random.oneIn(20) ? "" : text, random.oneIn(10) ? long * 2 : long))
          expected[index] = calls[index].text.isEmpty ? "" : isAsking ? fill : text
        }
        var answers: [Int: String] = [:]
        for await (index, text) in one.burst(calls, to: two).prefix(calls.count) {
          answers[index] = text
        }
        #expect(answers == expected)
        let received = two.host.received.withLock { received in
          defer { received = [] }
          return received
        }
        let short = calls.filter { (1...16_000).contains($0.text.utf8.count) }
          .map { String($0.text.prefix(20)) }
        #expect(received.count == calls.count && received.filter(short.contains) == short)
      }
    }
  }

  @Test func `a hundred calls share one request and complete independently`() async throws {
    try await withNodes { one, two in
      await one.meet(two)
      let before = try await two.server.counters().requestsHTTP2
      let calls = (0..<100).map { (text: $0 == 7 ? "never" : "call \($0)", time: long) }
      let began = ContinuousClock.now
      var answers = one.burst(calls, to: two).makeAsyncIterator()
      for index in calls.indices where index != 7 {
        #expect(await answers.next()?.text == "call \(index)")
      }
      // Calls share a request only if their deadlines are close, which a pause of the process can prevent.
      let pauses = Int((ContinuousClock.now - began) / .milliseconds(25))
      let requests = Int(try await two.server.counters().requestsHTTP2 - before)
      #expect((1...1 + pauses).contains(requests))
      one.peers.know([:])
      let last = try #require(await answers.next())
      #expect(last.index == 7 && last.text == "lost")
    }
  }

  @Test func `each call keeps its own timeout`() async throws {
    try await withNodes { one, two in
      await one.meet(two)
      let brief = Duration.milliseconds(50)
      let calls = [("later", long), ("never", brief), ("never", brief), ("later", long)]
      var answers: [Int: String] = [:]
      for await (index, text) in one.burst(calls, to: two).prefix(4) { answers[index] = text }
      #expect(answers[0] == "later" && answers[3] == "later")
      // On a busy machine, the calls may time out before they are sent.
      for index in 1...2 { #expect(["lost", "unreachable"].contains(answers[index])) }
    }
  }

  @Test func `an unauthenticated or malformed bundle has no effect`() async throws {
    try await withNodes { _, two in
      let first: [UInt8] = [2, 0, 0, 0, 104, 105]
      var raw = try RawNode(two)
      #expect(try !raw.ask(PeerPath.calls, first).isOK)
      let proof = try raw.greet().proof
      #expect(try raw.ask(PeerPath.proof, proof).isOK)
      for rest: [UInt8] in [[1], [2, 0, 0, 0, 104], [255, 255, 255, 255]] {
        #expect(try !raw.ask(PeerPath.calls, first + rest).isOK)
      }
      #expect(two.host.received.withLock { $0.isEmpty })
      #expect(try raw.ask(PeerPath.calls, first).body == [4, 0, 0, 0, 0, 0, 104, 105])
    }
  }
}
