// Finds erased records in the objects of related stores that a shard's entry has not committed.
import StorageCore
import Wire

/// A copy writes such objects, and so does a predecessor that kept running after the backup that was restored.
/// The objects of an adopted store are rewritten. Any other object with a match fails the call, and is never changed.
///
/// Confined to the executor of its objects.
final class CopyScrubber {
  let generation: UInt64
  private let objects: ShardObjects
  private let keys: ErasureMask
  /// The names of the objects that a retry need not download again.
  private var clean: Set<String> = []

  /// - Parameter keys: Matches at every offset, because the offsets of two stores diverge.
  init(_ objects: ShardObjects, keys: ErasureMask) {
    self.objects = objects
    self.keys = keys
    generation = keys.generation
  }

  /// This is the last step of an erasure in the bucket, so it ends by deleting the versions that all steps have left.
  func scrub(reply: @escaping Reply<Void>) {
    let scrubbed: Reply<Void> = onLocalSuccess(else: reply) { [objects] in
      VersionScrubber(objects).scrub(reply: reply)
    }
    objects.listCopies(onLocalSuccess(else: reply) { self.scrub($0[...], scrubbed) })
  }

  private func scrub(_ copies: ArraySlice<ShardObjects.Copy>, _ reply: @escaping Reply<Void>) {
    let rest = copies.drop { clean.contains($0.object.name) }
    guard let copy = rest.first else { return reply(.success(())) }
    let next: Reply<Void> = onLocalSuccess(else: reply) { [self] in
      clean.insert(copy.object.name)
      scrub(rest.dropFirst(), reply)
    }
    objects.runJob({ self.rewrite(copy, $0) }, reply: next)
  }

  private func rewrite(_ copy: ShardObjects.Copy, _ reply: @escaping Reply<Void>) {
    let object = copy.object
    let replace: Reply<ObjectWriter.Output?> = onLocalSuccess(else: reply) { [objects] output in
      guard let output else { return reply(.success(())) }
      guard objects.context.options.owns(object) else {
        return reply(.failure(.foreignRecords(in: object)))
      }
      objects.put(
        output.object, output.body,
        reply: onLocalSuccess(else: reply) { objects.delete([object], reply: reply) })
    }
    // The replacement stays with the other store's objects, because a later backup of that store may need it.
    ObjectScrubber(objects).replacement(
      for: TierIndex.Span(object: object, end: object.end), in: object.store, keys,
      from: copy.start, replace)
  }
}

extension LogError {
  fileprivate static func foreignRecords(in object: TierObject) -> LogError {
    .lost(
      """
      objects under \(TierObject.prefix(store: object.store, shard: object.shard)) have the \
      records, and belong to another store. If that store is in use, erase the key there too. If \
      it was a rehearsal, delete \(object.store)/ from the bucket. If this store has replaced it \
      permanently, restart with --tier-take-over
      """)
  }
}
