// Removes erased records from the objects that a deleted shard keeps for its grace period.
import StorageCore
import Wire

/// Confined to its executor. A repeated call continues where the last one failed.
package final class DeletedShardScrubber {
  private let objects: ShardObjects
  private let own: ObjectScrubber
  private let copies: CopyScrubber
  /// Nil once the shard's own objects have no erased record.
  private var mask: ErasureMask?

  init(_ objects: ShardObjects, mask: ErasureMask?, keys: ErasureMask) {
    self.objects = objects
    self.mask = mask
    own = ObjectScrubber(objects)
    copies = CopyScrubber(objects, keys: keys)
  }

  package func scrub(reply: @escaping (Result<Void, LogError>) -> Void) {
    guard let mask, objects.entry != nil else { return copies.scrub(reply: reply) }
    let scrubbed: Reply<Void> = onLocalSuccess(else: reply) { [self] in
      self.mask = nil
      copies.scrub(reply: reply)
    }
    // An upload that is still running deletes its own object when it finds `deletedAt`.
    let now = objects.context.time.now
    objects.update(
      { $0.deletedAt = $0.deletedAt ?? now },
      reply: onLocalSuccess(else: reply) { _ in self.own.scrub(mask, isFinal: true, reply: scrubbed)
      })
  }
}
