// Finds the keys of a stream that its source did not send again in a refresh.
import EngineCore
import NIOCore
import RunJournals
import Wire

/// Confined to one executor. A key has vanished if its last record precedes the refresh and is not a delete. Deleting
/// it ends that condition, so an interrupted sweep can be repeated.
final class MirrorSweep {
  /// One scan of a shard, for the keys whose hash has the remainder `index` modulo `count`.
  private struct Pass {
    var shard: Shard
    var route: SourceRoute
    var earlier: Range<Offset>
    var index: UInt64 = 0
    var count: UInt64 = 1
    /// Keys of a table's rows, whose earlier records may have been trimmed.
    var keys: Set<[UInt8]> = []
  }

  /// The rows of a table whose keys follow `after`.
  private struct Rows {
    var route: SourceRoute
    var refresh: [Offset]
    var after: ByteBuffer?
  }

  typealias Reply = (Result<[TargetFrame]?, CheckpointFailure>) -> Void

  /// Bounds the keys in memory.
  private static let recordsPerPass = 1_000_000
  private static let frameBytesMax = 256 << 10

  /// Whether records that could have vanished keys were trimmed.
  private(set) var hasMissedKeys = false
  /// Whether a key from before the mirror, such as 1.0, is now spelled differently. Its delete can hit the new row.
  private(set) var hasRespelledKeys = false
  private(set) var hasOtherWriter = false
  private let services: RunServices
  private let extras: FrameExtras
  private let tables: TableAccess
  private var passes: [Pass] = []
  private var unread: [Rows] = []
  private var keys: Set<[UInt8]> = []
  private var respelled: Set<[UInt8]> = []

  init(
    _ routes: [SourceRoute], _ notes: SourceNotes, extras: FrameExtras, _ services: RunServices,
    _ tables: TableAccess
  ) {
    (self.extras, self.services, self.tables) = (extras, services, tables)
    for route in routes {
      let stream = services.engine.stream(of: route.stream.use) ?? route.stream
      guard let mirror = notes.mirrors[stream.incarnation], let refresh = mirror.refresh,
        refresh.contains(where: { $0 > .zero })
      else { continue }
      // A writer that was added during the run has rows that the source does not know.
      guard route.isMirrored || services.engine.writerCount(of: stream) <= 1 else {
        hasOtherWriter = true
        continue
      }
      guard stream.table == nil else {
        unread.append(Rows(route: route, refresh: refresh))
        continue
      }
      for (shard, (start, end)) in zip(stream.shards, zip(mirror.start, refresh)) where start < end
      {
        let count = UInt64(
          end.distance(from: min(end, max(start, shard.earliest))) / Self.recordsPerPass + 1)
        passes += (0..<count).map {
          Pass(shard: shard, route: route, earlier: start..<end, index: $0, count: count)
        }
      }
    }
  }

  /// Replies with the next deletes, or with nil at the end. All records of the refresh must be durable.
  func next(reply: @escaping Reply) {
    if var pass = passes.popLast() {
      (keys, respelled) = (exchange(&pass.keys, with: []), [])
      return scan(pass, from: pass.earlier.lowerBound, Confined(reply, to: services.executor))
    }
    guard let rows = unread.popLast() else { return reply(.success(nil)) }
    passes = zip(rows.route.stream.shards, rows.refresh).map {
      Pass(shard: $0, route: rows.route, earlier: $1..<$1)
    }
    collect(rows, remaining: Self.recordsPerPass / 2, reply)
  }

  /// Adds about `remaining` keys of the table to the passes of its shards.
  private func collect(_ rows: Rows, remaining: Int, _ reply: @escaping Reply) {
    tables.readRows(rows.route.stream, .after(rows.after)) { [self] result in
      guard case .success(let found) = result else { return reply(result.map { _ in nil }) }
      guard let page = found else {
        unread.append(rows)
        passes.removeAll(where: \.keys.isEmpty)
        return reply(.success([]))
      }
      for key in page.rows.compactMap(\.key) {
        let hash = key.withUnsafeReadableBytes { KeyHash.xxh64($0) }
        passes[rows.route.stream.shard(forKeyHash: hash).index].keys.insert(Array(buffer: key))
      }
      var rest = rows
      rest.after = page.rows.last?.key
      guard !page.hasMore || page.rows.count >= remaining else {
        return collect(rest, remaining: remaining - page.rows.count, reply)
      }
      if page.hasMore { unread.append(rest) }
      passes.removeAll(where: \.keys.isEmpty)
      reply(.success([]))
    }
  }

  private func scan(_ pass: Pass, from start: Offset, _ reply: Confined<Reply>) {
    let confined = Confined(self, to: services.executor)
    services.engine.read(pass.shard, from: start, bytesMax: 1 << 20, on: services.executor) {
      outcome in
      let sweep = confined.value
      switch outcome {
      case .frames(let chunk):
        sweep.note(chunk, from: start, pass)
        confined.executor.execute { confined.value.scan(pass, from: chunk.end, reply) }
      case .trimmed(let earliest):
        // The trimmed records may have renewed any of the keys.
        (sweep.hasMissedKeys, sweep.keys) = (true, [])
        sweep.scan(pass, from: earliest, reply)
      case .atTail, .beyondTail: reply.value(.success(sweep.deletes(in: pass.shard)))
      case .failed(let error):
        reply.value(.failure(pass.shard.isRemoved ? .streamGone : .read(error)))
      }
    }
  }

  private func note(_ chunk: FrameChunk, from start: Offset, _ pass: Pass) {
    chunk.forEachRecord(from: start) { record in
      guard let key = record.key, KeyHash.xxh64(key, seed: 1) % pass.count == pass.index else {
        return true
      }
      if record.isTombstone {
        respelled.remove(Array(key))
      } else if pass.route.isMirrored, key.contains(UInt8(ascii: ".")), record.contentType == nil,
        RecordKey.text(of: pass.route.key, in: record.value, isMirrored: true)?.elementsEqual(key)
          == false
      {
        respelled.insert(Array(key))
      }
      // Without `mirror`, a stream that is no table can also have records of clients, which are no rows.
      if pass.earlier.contains(record.offset),
        pass.route.isMirrored ? !record.isTombstone : record.deleteMarker == false
      {
        keys.insert(Array(key))
      } else {
        keys.remove(Array(key))
      }
      return true
    }
  }

  private func deletes(in shard: Shard) -> [TargetFrame] {
    if !respelled.isDisjoint(with: keys) { hasRespelledKeys = true }
    var frames: [TargetFrame] = []
    for key in keys {
      if frames.last?.builder.byteCount ?? .max > Self.frameBytesMax {
        frames.append(
          TargetFrame(
            shard: shard.id, builder: FrameBuilder(extras: extras, valuesBytesHint: 1 << 10)))
      }
      OutputRecord(key: .init(bytes: key), value: .init(staticString: "null")).append(
        to: &frames[frames.count - 1].builder)
    }
    return frames
  }
}
