// Asks the owner of a subscription or another reader, on any node, which records of a stream it has not settled.
import NIOCore
import Synchronization
import Wire

package struct PendingWork: Sendable {
  /// The unsettled records, including those that a filter has not seen yet.
  package var records: Int
  /// Whether a consumer holds a lease, or the server will process a record without any further request.
  package var isInProgress: Bool
  /// For each shard, the offset before which every record is settled. Nil if it is unknown, or nothing was read.
  package var position: [Offset]?
  /// For each shard, the first record that the reader can still need. Failed records and replays put it before
  /// `position`. Nil if it may need all records.
  package var neededFrom: [Offset]?

  package init(records: Int, isInProgress: Bool, position: [Offset]? = nil) {
    neededFrom = position
    self.records = records
    self.isInProgress = isInProgress
    self.position = position
  }
}

extension PendingWork? {
  /// A reader whose state is unavailable may need every record.
  package func firstNeeded(in shard: Shard) -> Offset {
    self?.neededFrom?.dropFirst(shard.index).first ?? .zero
  }
}

/// A resource that keeps its position in a journal.
package protocol JournaledReader: StreamUser {
  var incarnation: UInt64 { get }
  var journal: Shard { get }
}

extension Subscription: JournaledReader {}
extension Connector: JournaledReader {}
extension ContinuousQuery: JournaledReader {}

extension Catalog {
  /// The subscriptions, destinations, queries and views that read `stream`.
  package func readers(of stream: Stream) -> [any JournaledReader] {
    ResourceKind.protectingStreams.flatMap { users(of: stream, $0) }
      .filter { $0.streamReferences.contains { $0.access == .read && $0.refers(to: stream) } }
      .compactMap { $0 as? any JournaledReader }
  }
}

extension Stream {
  /// Counts the retained records from the given offset of each shard on, or all of them.
  package func countRecords(from offsets: [Offset]?) -> Int {
    shards.reduce(0) { sum, shard in
      let start = max(shard.earliest, offsets?.dropFirst(shard.index).first ?? .zero)
      return sum + max(start, shard.tail).distance(from: start)
    }
  }
}

package struct PendingWorkCall: Sendable {
  /// Receives nil if the reader's state is unavailable.
  package typealias Reply = @Sendable (PendingWork?) -> Void
  private typealias Inspect =
    @Sendable (Engine, any JournaledReader, Stream, @escaping Reply) -> Bool

  private final class Inspector: Sendable {
    let inspect = Mutex<[Inspect]>([])
  }

  private let engine: Engine
  private var inspector: Inspector { engine.attachments.value(Inspector.init) }

  package init(_ engine: Engine) { self.engine = engine }

  /// Sets the function that inspects one type of reader on this node, which belongs to a higher module.
  package func serve<Reader: JournaledReader>(
    _: Reader.Type,
    with inspect: @escaping @Sendable (Engine, Reader, Stream, @escaping Reply) -> Void
  ) {
    let erased: Inspect = { engine, reader, stream, reply in
      guard let reader = reader as? Reader else { return false }
      inspect(engine, reader, stream, reply)
      return true
    }
    inspector.inspect.withLock { $0.append(erased) }
  }

  /// Replies on any thread.
  package func ask(
    about reader: any JournaledReader, of stream: Stream, on executor: any Executor,
    reply: @escaping Reply
  ) {
    guard let cluster = engine.services.cluster,
      case .node(let node) = engine.home(of: reader.journal)
    else { return inspect(reader, stream, reply: reply) }
    var message = PeerMessageType.pendingWork.emptyMessage
    message.writePeer(reader.resourceKind.rawValue)
    message.writePeer(reader.name)
    message.writePeer(number: reader.incarnation)
    message.writePeer(stream.name)
    cluster.peers.call(node, message, within: .seconds(5), on: executor) { outcome in
      guard case .success(let response) = outcome,
        case .success(let work)? = try? PeerResponse.read(response, Self.read)
      else { return reply(nil) }
      reply(work)
    }
  }

  /// Asks all readers of the stream, and replies on `executor`.
  package func askReaders(
    of stream: Stream, on executor: any Executor,
    reply: @escaping @Sendable ([(reader: any JournaledReader, work: PendingWork?)]) -> Void
  ) {
    let readers = engine.catalog.readers(of: stream)
    guard !readers.isEmpty else { return reply([]) }
    let all = JoinAll<PendingWork?>(readers.count) { works in
      executor.execute { reply(zip(readers, works).map { ($0, $1) }) }
    }
    for (index, reader) in readers.enumerated() {
      ask(about: reader, of: stream, on: executor) { all.finish(index, $0) }
    }
  }

  private static func read(_ reader: inout PeerReader) throws(PeerDecodingError) -> PendingWork {
    var work = PendingWork(records: try reader.count(), isInProgress: try reader.count() == 1)
    guard reader.buffer.readableBytes > 0 else { return work }
    work.position = try reader.list { reader throws(PeerDecodingError) in try reader.offset() }
    work.neededFrom =
      reader.buffer.readableBytes == 0
      ? work.position
      : try reader.list { reader throws(PeerDecodingError) in try reader.offset() }
    return work
  }

  /// Returns false, without replying, unless `message` comes from `ask`.
  package func answers(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) -> Bool {
    guard var reader = PeerMessageType.pendingWork.body(of: message).map({ PeerReader($0) }),
      let kind = (try? reader.text()).flatMap(ResourceKind.init(rawValue:)),
      let name = try? reader.text(), let incarnation = try? reader.number(),
      let stream = try? reader.text()
    else { return false }
    let found = engine.catalog.user(kind, named: name) as? any JournaledReader
    inspect(found?.incarnation == incarnation ? found : nil, engine.stream(named: stream)) { work in
      let response = work.map { work in
        PeerResponse.done {
          $0.writePeer(work.records)
          $0.writePeer(work.isInProgress ? 1 : 0)
          guard work.position != nil || work.neededFrom != nil else { return }
          $0.writePeer(list: work.position ?? []) { $0.writePeer($1) }
          $0.writePeer(list: work.neededFrom ?? []) { $0.writePeer($1) }
        }
      }
      executor.execute { reply(response ?? PeerResponse.elsewhere()) }
    }
    return true
  }

  private func inspect(_ reader: (any JournaledReader)?, _ stream: Stream?, reply: @escaping Reply)
  {
    guard let reader, let stream else { return reply(nil) }
    for inspect in inspector.inspect.withLock({ $0 }) where inspect(engine, reader, stream, reply) {
      return
    }
    reply(nil)
  }
}
