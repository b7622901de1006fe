// Finds the keys of a mirrored stream that its source did not send again in a refresh.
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
    var key: [JSONPointer]
    var earlier: Range<Offset>
    var index, count: UInt64
  }

  /// Bounds the keys in memory.
  private static let recordsPerPass = 1_000_000
  private static let frameBytesMax = 256 << 10

  /// Whether records that could have vanished keys were trimmed.
  private(set) var hasMissedKeys = false
  /// Whether a key from before the mirror, such as 1.0, is now spelled differently. Its delete can hit the new row.
  private(set) var hasRespelledKeys = false
  private let services: RunServices
  private let extras: FrameExtras
  private var passes: [Pass] = []
  private var keys: Set<[UInt8]> = []
  private var respelled: Set<[UInt8]> = []

  init(_ routes: [SourceRoute], _ notes: SourceNotes, extras: FrameExtras, _ services: RunServices)
  {
    (self.extras, self.services) = (extras, services)
    for route in routes {
      let stream = route.stream
      guard let mirror = notes.mirrors[stream.incarnation], let refresh = mirror.refresh else {
        continue
      }
      for (shard, (start, end)) in zip(stream.shards, zip(mirror.start, refresh)) where start < end
      {
        let count = UInt64(
          end.distance(from: min(end, max(start, shard.earliest))) / Self.recordsPerPass + 1)
        passes += (0..<count).map {
          Pass(shard: shard, key: route.key, earlier: start..<end, index: $0, count: count)
        }
      }
    }
  }

  /// Replies with the next deletes, or with nil at the end. All records of the refresh must be durable.
  func next(reply: @escaping (Result<[TargetFrame]?, CheckpointFailure>) -> Void) {
    guard let pass = passes.popLast() else { return reply(.success(nil)) }
    (keys, respelled) = ([], [])
    scan(pass, from: pass.earlier.lowerBound, Confined(reply, to: services.executor))
  }

  private func scan(
    _ pass: Pass, from start: Offset,
    _ reply: Confined<(Result<[TargetFrame]?, CheckpointFailure>) -> Void>
  ) {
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
      } else if key.contains(UInt8(ascii: ".")), record.contentType == nil,
        RecordKey.text(of: pass.key, in: record.value, isMirrored: true)?.elementsEqual(key)
          == false
      {
        respelled.insert(Array(key))
      }
      if pass.earlier.contains(record.offset), !record.isTombstone {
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

extension SourceNotes {
  package func isRefreshing(_ stream: Stream) -> Bool {
    mirrors[stream.incarnation]?.refresh != nil
  }

  /// The stream's tails must be current.
  package mutating func beginRefresh(of stream: Stream) {
    mirrors[stream.incarnation, default: Mirror(start: stream.shards.map { _ in .zero })].refresh =
      stream.shards.map(\.tail)
  }

  package mutating func keepMirrors(of streams: [Stream]) {
    mirrors = mirrors.filter { entry in streams.contains { $0.incarnation == entry.key } }
  }

  mutating func finishRefreshes() {
    mirrors = mirrors.mapValues { Mirror(start: $0.refresh ?? $0.start) }
  }
}
