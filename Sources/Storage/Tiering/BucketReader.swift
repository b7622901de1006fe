// Reads a bucket for the offline tools, and finds the objects that were uploaded after a catalog snapshot.
import NIOCore
import StorageCore
import Wire

/// Awaits one call of an `ObjectStore`.
package func objectCall<Value: Sendable>(
  _ call: (@escaping @Sendable (Result<Value, ObjectError>) -> Void) -> Void
) async throws(ObjectError) -> Value {
  let result: Result<Value, ObjectError> = await withCheckedContinuation { continuation in
    call { continuation.resume(returning: $0) }
  }
  return try result.get()
}

/// Has no operation that changes the bucket.
package struct BucketReader: Sendable {
  private let objects: any ObjectStore
  private let executor: any Executor

  package init(_ objects: any ObjectStore, on executor: any Executor) {
    self.objects = objects
    self.executor = executor
  }

  package func get(_ name: String, range: Range<Int>? = nil) async throws(ObjectError) -> ByteBuffer
  {
    try await objectCall { objects.get(name, range: range, on: executor, reply: $0) }
  }

  package func list(_ prefix: String) async throws(ObjectError) -> [ListedObject] {
    try await objectCall { objects.list(prefix, on: executor, reply: $0) }
  }

  /// Returns the objects of records that `stores` have written for one shard, or for all shards.
  package func records(in stores: [String], of shard: ShardID? = nil) async throws(ObjectError)
    -> [TierObject]
  {
    let found = try await inventory(of: stores, shard: shard)
    return found.intact + found.incomplete
  }

  /// Like `records`, but separates the objects whose size differs from the one in their name.
  package func inventory(of stores: [String], shard: ShardID? = nil) async throws(ObjectError)
    -> (intact: [TierObject], incomplete: [TierObject])
  {
    var (intact, incomplete) = ([TierObject](), [TierObject]())
    for store in stores {
      let prefix = shard.map { TierObject.prefix(store: store, shard: $0) } ?? "\(store)/shards/"
      for listed in try await list(prefix) {
        guard let object = TierObject(name: listed.name) else { continue }
        if object.storedBytes == listed.bytes {
          intact.append(object)
        } else {
          incomplete.append(object)
        }
      }
    }
    return (intact, incomplete)
  }

  /// Downloads only the object's last block. Returns false if that is corrupt, which reads and `verify` report.
  package func endsWithClose(_ object: TierObject) async throws(ObjectError) -> Bool {
    let directory = try await get(object.name, range: ObjectFormat.directoryRange(of: object))
    guard let block = try? ObjectFormat.directory(of: object, directory).blocks.last else {
      return false
    }
    let bytes = try await get(object.name, range: block.extent.range)
    var closes = false
    try? ObjectFormat.frames(block, of: object, bytes).forEachFrame { header, _ in
      closes = header.flags.contains(.closes)
    }
    return closes
  }
}

extension TierEntry {
  /// Adds the objects that `store` uploaded after this entry was written. The last one need not have been committed,
  /// because only durable records are uploaded. Other stores have different records at these offsets.
  package mutating func extend(with listed: [TierObject], of store: String) {
    var unused = Dictionary(listed.filter { $0.store == store }.map { ($0.id, $0) }) {
      $0.generation > $1.generation ? $0 : $1
    }
    // After a truncation, the committed chain still has objects beyond `end`.
    var id = head
    while let object = unused.removeValue(forKey: id) { id = object.previous }
    // A merged object can have both records of this entry and later ones.
    unused = unused.filter {
      $0.value.base >= end || ($0.value.generation > 0 && $0.value.end > end)
    }
    guard
      let last = unused.values.max(by: {
        ($0.end, $0.generation, $0.id) < ($1.end, $1.generation, $1.id)
      })
    else { return }
    var chain: [TierObject] = []
    id = last.id
    while let object = unused.removeValue(forKey: id) {
      chain.append(object)
      id = object.previous
    }
    for object in chain.reversed() {
      // A missing object must become a gap, which `append` would mistake for a trim.
      if object.previous != head { end = object.base }
      append(object)
    }
  }
}
