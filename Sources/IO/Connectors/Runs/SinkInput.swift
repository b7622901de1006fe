// Supplies a sink with the current rows of its view or table, if it starts with them, and then with the records.
import EngineCore
import NIOCore
import RunJournals
import Wire

/// Confined to one executor. The pages of a snapshot can be newer than the reader's position, and the changes that
/// follow bring them all to the same state.
package final class SinkInput {
  enum Item {
    case batch(SinkBatch)
    /// The position is unchanged, and a backoff has already passed.
    case retry(String)
    case gap(shard: Int, Range<Offset>)
    case caughtUp
    case ended(CheckpointFailure)
  }

  package struct Snapshot {
    package typealias Page = (rows: [OutputRecord], hasMore: Bool)
    /// Replies on the input's executor with the rows that follow a key, or with nil if they cannot be read now.
    package typealias Reader = (_ after: ByteBuffer?, _ reply: @escaping (Page?) -> Void) -> Void

    fileprivate let time: Timestamp
    fileprivate let endsInput: Bool
    fileprivate let read: Reader
    /// The unsent part of the last page.
    fileprivate var page: ScanBatch?
    fileprivate var lastKey: ByteBuffer?
    fileprivate var hasMore = true

    /// - Parameter endsInput: Whether to omit the view's later changes.
    package init(at time: Timestamp, endsInput: Bool, read: @escaping Reader) {
      (self.time, self.endsInput, self.read) = (time, endsInput, read)
    }
  }

  private static let readBytes = 1 << 20
  private static let backoff = Backoff(from: .milliseconds(250), upTo: .seconds(30))

  let reader: RoundRobinReader
  private let filter: SinkFilter?
  private let services: RunServices
  private var snapshot: Snapshot?
  private var failures = 0

  package init(
    _ stream: Stream, at position: StreamPosition, snapshot: Snapshot?, filter: SinkFilter?,
    _ services: RunServices
  ) {
    reader = RoundRobinReader(stream, at: position, engine: services.engine, on: services.executor)
    (self.snapshot, self.filter, self.services) = (snapshot, filter, services)
  }

  var filterObstacle: String? { filter?.obstacle }
  var hasUnreadRows: Bool { snapshot?.hasMore == true || snapshot?.page?.range.isEmpty == false }

  /// Returns an independent input at the same position.
  func copy() -> SinkInput {
    SinkInput(reader.stream, at: reader.position, snapshot: snapshot, filter: filter, services)
  }

  /// Only one call can be in progress at a time. The caller must pass each batch to `advance`.
  func next(reply: @escaping (Item) -> Void) {
    if let page = snapshot?.page, !page.range.isEmpty {
      return deliver(page, isSnapshot: true, reply)
    }
    if let snapshot, snapshot.hasMore { return readPage(of: snapshot, reply) }
    if snapshot?.endsInput == true { return reply(.caughtUp) }
    reader.next(bytesMax: Self.readBytes) { [self] item in
      switch item {
      case .records(let shard, let from, let chunk):
        reader.seek(shard, to: from)
        deliver(
          ScanBatch(shard: shard, chunk: chunk, range: from..<chunk.end), isSnapshot: false, reply)
      case .gap(let shard, let lost): reply(.gap(shard: shard, lost))
      case .caughtUp: reply(.caughtUp)
      case .ended(let failure): reply(.ended(failure))
      }
    }
  }

  /// Calls `wake` once, never within this call, when `next` may have more. That never happens after a snapshot that
  /// ends the input, although the stream may have later records.
  func wait(_ wake: @escaping () -> Void) {
    guard snapshot?.endsInput != true else { return }
    let wake = Confined(wake, to: services.executor)
    reader.wait { wake.executor.execute { wake.value() } }
  }

  /// Moves the position to `end`, which is within the batch or at its end.
  func advance(_ batch: SinkBatch, to end: Offset) {
    guard batch.isSnapshot else { return reader.seek(batch.source.shard, to: end) }
    snapshot?.page?.range = end..<batch.source.chunk.end
  }

  private func readPage(of current: Snapshot, _ reply: @escaping (Item) -> Void) {
    current.read(current.lastKey) { [self] page in
      guard !reader.stream.shards[0].isRemoved else { return reply(.ended(.streamGone)) }
      guard let page else { return retry("The current rows cannot be read yet. Retrying.", reply) }
      snapshot?.page = ScanBatch(rows: page.rows, startingAt: .zero, time: current.time)
      snapshot?.lastKey = page.rows.last?.key
      snapshot?.hasMore = page.hasMore
      next(reply: reply)
    }
  }

  private func deliver(_ records: ScanBatch, isSnapshot: Bool, _ reply: @escaping (Item) -> Void) {
    guard let filter else {
      return reply(
        .batch(SinkBatch(source: records, output: [records.chunk], isSnapshot: isSnapshot)))
    }
    filter.apply(to: records) { [self] result in
      switch result {
      case .success(var batch):
        (failures, batch.isSnapshot) = (0, isSnapshot)
        reply(.batch(batch))
      case .failure(let error):
        retry("The filter could not be evaluated and is being retried: \(error.message)", reply)
      }
    }
  }

  private func retry(_ reason: String, _ reply: @escaping (Item) -> Void) {
    failures += 1
    let reply = Confined(reply, to: services.executor)
    services.executor.schedule(after: Self.backoff.delay(afterFailures: failures)) {
      reply.value(.retry(reason))
    }
  }
}
