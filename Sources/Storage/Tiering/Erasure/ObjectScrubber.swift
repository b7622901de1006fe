// Removes erased records from a shard's objects, by writing a new generation of each object that has some.
import NIOCore
import StorageCore
import Wire

/// Confined to the shard's executor. Each object is a job of its own, so that uploads continue in between.
final class ObjectScrubber {
  private let objects: ShardObjects
  /// The committed objects before `end` have no records that `mask` matches.
  private var progress: (mask: ErasureMask?, end: Offset) = (nil, .zero)
  /// Whether the other objects were removed too.
  private var isComplete = false
  /// The adopted stores for which `progress` holds.
  private var adopted: Set<String> = []
  /// The IDs of the committed and trimmed objects for which `progress` holds.
  private var known: Set<UInt64> = []

  private var context: TierContext { objects.context }

  init(_ objects: ShardObjects) { self.objects = objects }

  /// - Parameter isFinal: Whether the log has none of the records, so that no later upload can contain them.
  func scrub(_ mask: ErasureMask, isFinal: Bool, reply: @escaping Reply<Void>) {
    if progress.mask?.generation ?? 0 < mask.generation {
      (progress, isComplete) = ((mask, .zero), false)
    }
    // A newer mask includes the unfinished erasures of an older one.
    apply(progress.mask ?? mask, isFinal: isFinal) { [self] result in
      if isFinal, isComplete, progress.mask?.generation == mask.generation {
        (progress.mask, known) = (nil, [])
      }
      reply(result)
    }
  }

  private func apply(_ mask: ErasureMask, isFinal: Bool, reply: @escaping Reply<Void>) {
    if !isFinal, isComplete, progress.end >= min(mask.end, objects.entry?.end ?? .zero) {
      return reply(.success(()))
    }
    isComplete = false
    let store = context.options.storeID
    let listed: Reply<TierIndex> = onLocalSuccess(else: reply) { [self] index in
      if let conflict = objects.conflict(in: index) { return reply(.failure(conflict)) }
      let adoptedNow = Set(index.entry.stores.keys.filter(context.options.hasAdopted))
      if adoptedNow != adopted { (adopted, progress.end) = (adoptedNow, .zero) }
      // Trimmed objects are rewritten too, because backups may need their other records.
      let kept = index.keptForBackups(by: store)
        .filter { wasOwned($0) || !index.shadowed.contains($0) }
      rewind(forChangesIn: index)
      // The later records in a former store's merged object are kept. `deleteUnused` reports one that is not adopted.
      let committed = index.spans.compactMap { span -> TierIndex.Span? in
        guard span.isPartOfMerge(besides: store) else { return span }
        return wasOwned(span.object)
          ? TierIndex.Span(object: span.object, end: span.object.end) : nil
      }
      let spans = (kept.map { TierIndex.Span(object: $0, end: $0.end) } + committed)
        .filter { $0.end > progress.end && $0.object.base < mask.end }.ordered { $0.end < $1.end }
      // A missing object may be put back, so its records must stay masked.
      let gap = index.gaps.first { $0.lowerBound < mask.end }
      let rewritten: Reply<Void> = onLocalSuccess(else: reply) { [self] in
        progress.end = gap?.lowerBound ?? index.entry.end
        let deleted: Reply<Void> = onLocalSuccess(else: reply) { [self] in
          isComplete = gap == nil
          reply(gap.map { .failure(.lost(TierIndex.describe($0))) } ?? .success(()))
        }
        objects.runJob({ self.deleteUnused(mask, $0) }, reply: deleted)
      }
      rewrite(spans[...], mask) { [self] result in
        progress.end = min(progress.end, gap?.lowerBound ?? index.entry.end)
        rewritten(result)
      }
    }
    objects.runJob(
      { [objects] reply in
        // An upload that read the log before it was scrubbed must not commit after the listing.
        objects.update(
          { entry in
            entry.fence += 1
            entry.stores[store] = entry.stores[store] ?? .zero
          }, reply: onLocalSuccess(else: reply) { _ in objects.list(reply) })
      }, reply: listed)
  }

  /// Moves `progress` back to the first object that the last listing did not cover, and returns whether it has moved.
  /// The sources of a merged object may have been read before they were rewritten. An upload that was never committed
  /// counts as trimmed once a trim has passed it, and must then be rewritten instead of deleted.
  @discardableResult
  private func rewind(forChangesIn index: TierIndex) -> Bool {
    let committed = index.spans.map(\.object)
    let trimmed = index.keptForBackups(by: context.options.storeID)
    defer { known = Set((committed + trimmed).map(\.id)) }
    let changed = (committed.filter { $0.generation > 0 } + trimmed).filter {
      !known.contains($0.id)
    }
    guard let base = changed.map(\.base).min(), base < progress.end else { return false }
    progress.end = base
    return true
  }

  /// Ignores a takeover during the current pass, which has not rewritten the former store's objects.
  private func wasOwned(_ object: TierObject) -> Bool {
    object.store == context.options.storeID || adopted.contains(object.store)
  }

  private func rewrite(
    _ spans: ArraySlice<TierIndex.Span>, _ mask: ErasureMask, _ reply: @escaping Reply<Void>
  ) {
    guard let span = spans.first else { return reply(.success(())) }
    let next: Reply<Void> = onLocalSuccess(else: reply) { [self] in
      // A trimmed object can end at the same offset as an uncommitted copy of it.
      if spans.dropFirst().first?.end != span.end { progress.end = span.end }
      rewrite(spans.dropFirst(), mask, reply)
    }
    objects.runJob(
      { [self] reply in
        let store: Reply<ObjectWriter.Output?> = onLocalSuccess(else: reply) { [objects] output in
          guard let output else { return reply(.success(())) }
          objects.put(output.object, output.body, reply: reply)
        }
        // Earlier backups look for the object only in the store that uploaded it.
        let home = wasOwned(span.object) ? span.object.store : context.options.storeID
        replacement(for: span, in: home, mask) { [self] result in
          guard case .failure(.damaged) = result, context.options.owns(span.object),
            span.end <= objects.entry?.earliest ?? .zero
          else { return store(result) }
          objects.delete([span.object], reply: reply)
        }
      }, reply: next)
  }

  /// Replies with nil if the object has no matching record.
  /// - Parameter start: The frames before this offset stay as they are.
  func replacement(
    for span: TierIndex.Span, in store: String, _ mask: ErasureMask, from start: Offset = .zero,
    _ reply: @escaping Reply<ObjectWriter.Output?>
  ) {
    let (context, executor, confined) = (context, objects.executor, objects.executor.confine(reply))
    let encode: @Sendable (Result<ByteBuffer, LogError>) -> Void = { downloaded in
      context.compressor.execute {
        let result = Result { () throws(LogError) in
          try Self.apply(mask, to: span, from: start, in: store, downloaded.get(), context.options)
        }
        executor.execute { confined(result) }
      }
    }
    let download: Reply<Bool> = onLocalSuccess(else: reply) { mayMatch in
      guard mayMatch else { return reply(.success(nil)) }
      context.fetcher.download(nil, of: span.object, reply: encode) { $0 }
    }
    checkFilters(of: span.object, mask, download)
  }

  private static func apply(
    _ mask: ErasureMask, to span: TierIndex.Span, from start: Offset, in store: String,
    _ bytes: ByteBuffer,
    _ options: TierOptions
  ) throws(LogError) -> ObjectWriter.Output? {
    let object = span.object
    var draft = object
    // If a former owner rewrites the object too, the mask with more erasures gives the higher generation.
    (draft.store, draft.generation) = (store, max(object.generation + 1, mask.generation))
    let writer = ObjectWriter(draft, blockBytes: options.blockBytes)
    // The mask does not cover the records that a truncation gave up, so they are dropped.
    var hasMatch = span.end < object.end
    try ObjectFormat.decode(object, bytes) { chunk in
      chunk.forEachFrame { if $0.baseOffset < start { writer.add($0, $1) } }
      guard chunk.end > start else { return }
      let rest = chunk.start < start ? chunk.part(from: start, bytesMax: chunk.byteCount) : chunk
      let masked = mask.apply(to: rest)
      hasMatch = hasMatch || masked != nil
      (masked ?? rest).forEachFrame {
        if $0.baseOffset >= start, $0.baseOffset < span.end { writer.add($0, $1) }
      }
    }
    return hasMatch ? writer.finish() : nil
  }

  /// Replies with whether the object may have one of the mask's keys.
  private func checkFilters(
    of object: TierObject, _ mask: ErasureMask, _ reply: @escaping Reply<Bool>
  ) {
    guard let hashes = mask.keyHashes else { return reply(.success(true)) }
    let (executor, confined) = (objects.executor, objects.executor.confine(reply))
    let search: Reply<ByteBuffer> = onLocalSuccess(else: reply) { [context] filters in
      context.compressor.execute {
        let run = ColdReader.firstRun(of: hashes, in: filters, within: .zero..<object.end)
        let mayMatch = run.offsets.lowerBound < object.end
        executor.execute { confined(.success(mayMatch)) }
      }
    }
    context.fetcher.filters(of: object, on: executor, reply: search)
  }

  /// Deletes the objects that no reader needs, without a grace period. The fence also outdates every cached index.
  private func deleteUnused(_ mask: ErasureMask, _ reply: @escaping Reply<Void>) {
    let listed: Reply<TierIndex> = onLocalSuccess(else: reply) { [self] index in
      let fenced: Reply<Bool> = onLocalSuccess(else: reply) { [self] isFenced in
        guard isFenced else { return reply(.failure(.lost("another node has uploaded meanwhile"))) }
        guard !rewind(forChangesIn: index) else {
          return reply(.failure(.lost("objects were merged or trimmed meanwhile")))
        }
        let store = context.options.storeID
        let rewritten = index.shadowed.filter(wasOwned) + index.leftovers(besides: store)
        let kept = Set(rewritten.map(\.name))
        var unused = index.unused.filter { !kept.contains($0.name) }
        unused += index.spans.filter { $0.isPartOfMerge(besides: store) && !wasOwned($0.object) }
          .map(\.object)
        // Another store's object ends the deletions, so those come last.
        _ = unused.partition { !wasOwned($0) }
        delete(unused[...], mask, reply)
      }
      objects.fenceUploads(after: index, reply: fenced)
    }
    objects.list(listed)
  }

  private func delete(
    _ unused: ArraySlice<TierObject>, _ mask: ErasureMask, _ reply: @escaping Reply<Void>
  ) {
    guard let object = unused.first else { return reply(.success(())) }
    let next: Reply<Void> = onLocalSuccess(else: reply) {
      self.delete(unused.dropFirst(), mask, reply)
    }
    checkFilters(of: object, mask) { [self] mayMatch in
      if mayMatch == .success(false) { return next(.success(())) }
      if wasOwned(object) { return objects.delete([object], reply: next) }
      let reason =
        "objects under \(TierObject.prefix(store: object.store, shard: object.shard)) have the "
        + "records, and belong to the store from which this one was restored; if that store is "
        + "no longer in use, restart with --tier-take-over"
      reply(mayMatch.flatMap { _ in .failure(.lost(reason)) })
    }
  }
}
