// Tests that a request to NATS has exactly one outcome.
import Dispatch
import Engine
import Glibc
import Testing
import Wire

@testable import Storage
@testable import StorageJetStream

@Suite(.needsNats) struct NatsExchangeTests {
  @Test(arguments: [true, false])
  func `a disconnect does not fail a request during a response`(isLast: Bool) async throws {
    let cluster = await NatsCluster(NatsCluster.Options(servers: 1))
    defer { cluster.stop() }
    try await cluster.logs("exchange", replicas: 1).close()
    let clock = ThreadExecutor(name: "clock")
    defer { clock.stop() }
    let exchange = try NatsExchange(cluster.address, name: "exchange", on: clock)
    defer { exchange.close() }
    let (events, sink) = AsyncStream.makeStream(of: String.self)
    exchange.request("$JS.API.INFO", [], maxWait: .seconds(60)) { _ in
      // The second request fails, because this callback blocks the delivery of its response.
      let disconnect = DispatchSemaphore(value: 0)
      exchange.request(
        "$JS.API.INFO", [], maxWait: .seconds(60), receive: { _ in true },
        fail: { _ in disconnect.signal() })
      cluster.signal(0, SIGKILL)
      disconnect.wait()
      sink.yield("received")
      return isLast
    } fail: {
      sink.yield($0)
    }
    var iterator = events.makeAsyncIterator()
    #expect(await iterator.next() == "received")
    if !isLast { #expect(await iterator.next() == "the connection to NATS was lost") }
  }
}
