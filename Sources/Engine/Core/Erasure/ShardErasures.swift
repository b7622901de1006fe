// Publishes the erasures of catalog entries to the shards' readers and to the background removal.
import Synchronization
import Wire

/// A shard's erasures as of one revision of its stream. Thread-safe.
final class ShardErasures: Sendable {
  private let erasures: StreamErasures
  private let index: Int
  /// Built on first use, because a stream can have a thousand shards and thousands of pending keys.
  private let builtMask = Mutex<ErasureMask??>(nil)
  /// The offset below which masks were dropped while this process ran.
  let scrubbedEnd: Offset

  init(_ erasures: StreamErasures, of shard: Shard) {
    self.erasures = erasures
    index = shard.index
    let before = shard.erasures
    let dropped = before?.erasures.pending.prefix { $0.summary.id <= erasures.completedThrough }
    let end = dropped?.map { $0.ends[shard.index] }.max() ?? .zero
    scrubbedEnd = max(before?.scrubbedEnd ?? .zero, min(end, shard.tail))
  }

  var completedThrough: UInt64 { erasures.completedThrough }
  var erasedBelow: Offset { erasures.erasedBelow.dropFirst(index).first ?? .zero }

  var mask: ErasureMask? {
    builtMask.withLock { built in
      if let built { return built }
      let mask = erasures.mask(ofShard: index)
      built = .some(mask)
      return mask
    }
  }

  func masked(_ chunk: FrameChunk) -> FrameChunk { mask?.apply(to: chunk) ?? chunk }

  fileprivate func keepsDelete(of key: UnsafeRawBufferPointer, at offset: Offset) -> Bool {
    let hash = KeyHash.xxh64(key)
    return erasures.pending.contains { erasure in
      erasure.keptDeletes != nil && offset < erasure.ends[index]
        && erasure.keys.contains { $0.hash == hash && $0.matches(key) }
    }
  }
}

extension Shard {
  /// Whether the record deletes an erased key, and is readable only until the stream's readers have settled it. Its
  /// dead letter must not quote it, because the key may already have been erased from the dead-letter stream.
  package func isKeptDelete(key: UnsafeRawBufferPointer?, at offset: Offset) -> Bool {
    guard let key, let erasures else { return false }
    return erasures.keepsDelete(of: key, at: offset)
  }
}

/// The streams that have unfinished erasures. Thread-safe.
package final class ErasureIndex: Sendable {
  private let streams = Mutex<[String: Stream]>([:])
  private let cascading = Mutex<[String: Stream]>([:])
  private let incomplete = Mutex<[String: Stream]>([:])
  /// Called on any thread after a stream has gained an erasure.
  package let added = WatcherBox<@Sendable (Stream) -> Void>()
  /// The number of keys that clients have erased through this node.
  package let requestedKeys = Atomic(0)

  /// Sorted by name.
  package var pending: [Stream] {
    streams.withLock { Array($0.values) }.ordered { $0.name < $1.name }
  }

  package var withOpenCascades: [Stream] { cascading.withLock { Array($0.values) } }
  package var withCopies: [Stream] { incomplete.withLock { Array($0.values) } }

  func replace(_ before: Stream?, with now: Stream?) {
    guard let stream = now ?? before, stream.erasures != nil else { return }
    let unfinished = now?.erasures?.isFinished == false ? now : nil
    streams.withLock { $0[stream.name] = unfinished }
    let isCascading = now?.erasures?.openCascades.ids.isEmpty == false
    cascading.withLock { $0[stream.name] = isCascading ? now : nil }
    incomplete.withLock { $0[stream.name] = now?.erasures?.copies.isEmpty == false ? now : nil }
    if let unfinished, unfinished.erasures?.generation != before?.erasures?.generation {
      added.watcher?(unfinished)
    }
  }
}

extension Stream {
  /// The current `Shard.erasureGeneration`, even if this revision of the stream is outdated.
  package var erasureGeneration: UInt64 { shards[0].erasureGeneration }

  /// Whether a reader that continues from `offsets` can miss a record, such as the delete of a row that it has.
  /// - Parameter generation: The `erasureGeneration` before the reader took its rows, or 0 if that is unknown.
  package func mayHaveErased(from offsets: [Offset], since generation: UInt64) -> Bool {
    generation != erasureGeneration
      && zip(shards, offsets).contains { $1 < $0.erasures?.erasedBelow ?? .zero }
  }
}
