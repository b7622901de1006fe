// Deletes the versions that a bucket with versioning keeps of a shard's deleted and replaced objects.
import StorageCore
import Wire

/// All old versions of the shard go, because finding those with an erased key would mean reading each of them.
///
/// Confined to the executor of its objects.
final class VersionScrubber {
  private let objects: ShardObjects

  init(_ objects: ShardObjects) { self.objects = objects }

  func scrub(reply: @escaping Reply<Void>) {
    guard !objects.context.options.isReadOnly else { return reply(.success(())) }
    objects.listOldVersions(
      onLocalSuccess(else: reply) { [self] (versions: [ObjectVersion]) in
        guard !versions.isEmpty, objects.entry != nil else { return delete(versions[...], reply) }
        // An old version can be the last copy of an object that was deleted by mistake.
        objects.list(
          onLocalSuccess(else: reply) { [self] (index: TierIndex) in
            guard let gap = index.gaps.first, index.entry.deletedAt == nil else {
              return delete(versions[...], reply)
            }
            reply(.failure(.lost(TierIndex.describe(gap))))
          })
      })
  }

  private func delete(_ versions: ArraySlice<ObjectVersion>, _ reply: @escaping Reply<Void>) {
    guard let version = versions.first else { return reply(.success(())) }
    objects.delete(
      version, reply: onLocalSuccess(else: reply) { self.delete(versions.dropFirst(), reply) })
  }
}
