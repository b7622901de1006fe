// Tests the translation of the errors that version 0.4.0 exchanges as sentences.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import FormatMigrations

/// Responds to every call with the same message.
private final class FixedPeer: PeerHost, PeerNetwork {
  private let response: ByteBuffer
  init(_ response: ByteBuffer) { self.response = response }

  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    reply(response)
  }

  func call(
    _ node: NodeID, _ message: ByteBuffer, within time: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<ByteBuffer, PeerError>) -> Void
  ) { reply(.success(response)) }

  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream { PeerStream {} }

  func stream(
    _ node: NodeID, _ message: ByteBuffer, on executor: any Executor,
    receive: @escaping @Sendable (PeerEvent) -> Void
  ) -> PeerStream { PeerStream {} }
}

@Suite struct PreviousReleasePeersTests {
  private func expectTranslation(of call: PeerCall, new: ByteBuffer, old: ByteBuffer) async throws {
    let thread = ThreadExecutor(name: "peer")
    defer { thread.stop() }
    let request = call.message(of: ShardID(1), within: .seconds(1))
    for hasPreviousNodes in [true, false] {
      let sent = await withCheckedContinuation { continuation in
        TranslatingHost(FixedPeer(new)) { hasPreviousNodes }
          .answer(request, on: thread) { continuation.resume(returning: $0) }
      }
      #expect(sent == (hasPreviousNodes ? old : new))
      let received = await withCheckedContinuation { continuation in
        TranslatingNetwork(FixedPeer(sent))
          .call(NodeID("n1"), request, within: .seconds(1), on: thread) {
            continuation.resume(returning: $0)
          }
      }
      #expect(try received.get() == new)
    }
  }

  @Test(arguments: [
    (
      AppendError.closed(tail: Offset(7)),
      AppendError.device("the stream is closed at offset 7", applied: .no)
    ),
    (
      .streamSequenceStale,
      .device("the Stream-Seq is not greater than the previous one", applied: .no)
    ),
    (
      .epochStartsAboveZero,
      .device("a new producer epoch must start with sequence number 0", applied: .no)
    ),
    (.storeReplaced, .device("another store has taken over from this one", applied: .no)),
    (.bucket("timeout"), .unavailable("object storage: timeout", applied: .no)),
    (.device("sync failed", applied: .no), .device("sync failed", applied: .no)),
    (.busy, .busy),
  ])
  func `an error is a sentence only while the previous release can be running`(
    new: AppendError, old: AppendError
  ) async throws {
    try await expectTranslation(
      of: .status, new: PeerResponse.failed(new), old: PeerResponse.failed(old))
    #expect(try PeerResponse.read(PeerResponse.failed(new)) { _ in 0 } == .failure(new))
  }

  @Test func `a read's failure is translated, but not another response with the same bytes`()
    async throws
  {
    let new = PeerResponse.done(ReadOutcome.failed(.bucket("timeout")).write)
    let old = PeerResponse.done(ReadOutcome.failed(.lost("object storage: timeout")).write)
    try await expectTranslation(of: .read(from: .zero, bytesMax: 1), new: new, old: old)
    try await expectTranslation(of: .status, new: new, old: new)
  }
}
