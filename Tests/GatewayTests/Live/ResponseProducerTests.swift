// Tests the backpressure that streamed responses share.
import Testing

@testable import Gateway
@testable import GatewayCore
@testable import HTTPTransport

@Suite struct ResponseProducerTests {
  private final class Producer: SteppedProducer {
    let client = FakeExchange()
    var exchange: any Exchange { client }
    var settings = TailSettings()
    var blocked: [() -> Void] = []

    /// The client reads only on request, and one unsent byte makes it slow.
    init(sending texts: [String]) {
      settings.unsentBytesMax = 0
      client.takes = false
      listen()
      for text in texts {
        whenWritable { [self] in exchange.write(BodyChunk { $0.writeString(text) }) }
      }
    }

    func close() {
      blocked = []
      exchange.removeCallbacks()
    }
  }

  @Test func `steps wait for a slow client and resume in order`() {
    let producer = Producer(sending: ["a", "b", "c"])
    defer { producer.close() }
    producer.pump()
    #expect(producer.client.text == "a")
    producer.client.drain()
    #expect(producer.client.text == "ab")
    producer.client.drain()
    #expect(producer.client.text == "abc")
  }

  @Test func `a disconnect closes the producer`() {
    let producer = Producer(sending: ["a", "b"])
    producer.client.goAway()
    producer.client.drain()
    #expect(producer.client.text == "a")
  }

  @Test func `an interrupted NDJSON response reports the error and is aborted`() {
    let producer = Producer(sending: [])
    producer.close()
    producer.interrupt(.stopping, as: .lines)
    #expect(producer.client.text.contains("shutting down"))
    #expect(producer.client.isAborted && !producer.client.isFinished)
  }
}
