// Downloads, verifies and caches the parts of objects.
import NIOCore
import StorageCore
import Wire

/// Each method is called and replies on its `executor`.
final class ObjectFetcher: Sendable {
  /// One request fetches all blocks that start within the same range of this size.
  private static let groupBytes = 896 << 10

  private let objects: any ObjectStore
  private let health: TierHealth
  let decompressor: any Executor
  private let directories: ObjectCache<ObjectFormat.Directory>
  private let extents: ObjectCache<[ByteBuffer]>
  private let blocks: ObjectCache<FrameChunk>

  init(
    _ objects: any ObjectStore, _ health: TierHealth, cacheBytes: Int, on decompressor: any Executor
  ) {
    self.objects = objects
    self.health = health
    self.decompressor = decompressor
    directories = ObjectCache(bytesMax: cacheBytes / 16)
    extents = ObjectCache(bytesMax: cacheBytes / 16 * 13)
    blocks = ObjectCache(bytesMax: cacheBytes / 8)
  }

  /// Replies on the decompressor.
  func download<Value>(
    _ range: Range<Int>?, of object: TierObject,
    reply: @escaping @Sendable (Result<Value, LogError>) -> Void,
    decode: @escaping @Sendable (ByteBuffer) throws(LogError) -> Value
  ) {
    objects.get(object.name, range: range, on: decompressor) { [health] result in
      switch result {
      case .success(let bytes):
        health.downloadedBytes.add(bytes.readableBytes)
        reply(Result { () throws(LogError) in try decode(bytes) })
      case .failure(.missing): reply(.failure(object.corruption(at: 0, "the object is missing")))
      case .failure(let error): reply(.failure(.bucket(error.description)))
      }
    }
  }

  func directory(
    of object: TierObject, on executor: any Executor,
    reply: @escaping Reply<ObjectFormat.Directory>
  ) {
    directories.value(0, of: object, bytes: 4 * object.directoryBytes, on: executor, reply: reply) {
      download(ObjectFormat.directoryRange(of: object), of: object, reply: $0) {
        bytes throws(LogError) in try ObjectFormat.directory(of: object, bytes)
      }
    }
  }

  /// Replies with one `KeyFilter` block for each block of the object.
  func filters(of object: TierObject, on executor: any Executor, reply: @escaping Reply<ByteBuffer>)
  {
    let found: Reply<[ByteBuffer]> = onLocalSuccess(else: reply) {
      reply(
        .success(ByteBuffer($0[0].readableBytesView.dropFirst(ObjectFormat.skippableHeaderBytes))))
    }
    directory(
      of: object, on: executor,
      reply: onLocalSuccess(else: reply) {
        self.fetch([$0.filters], of: object, on: executor, reply: found)
      })
  }

  func block(
    _ index: Int, of object: TierObject, _ directory: ObjectFormat.Directory,
    on executor: any Executor, reply: @escaping Reply<FrameChunk>
  ) {
    let block = directory.blocks[index]
    blocks.value(index, of: object, bytes: block.bytes, on: executor, reply: reply) { loaded in
      let group = Self.group(around: index, in: directory)
      let decode: Reply<[ByteBuffer]> = onLocalSuccess(else: loaded) { [decompressor] buffers in
        let bytes = buffers[index - group.startIndex]
        decompressor.execute {
          loaded(
            Result { () throws(LogError) in try ObjectFormat.frames(block, of: object, bytes) })
        }
      }
      fetch(group.map(\.extent), of: object, on: executor, reply: decode)
    }
  }

  /// Starts to download the group that follows block `index`, which may be the first one of `next`.
  func readAhead(
    after index: Int, of object: TierObject, _ directory: ObjectFormat.Directory, next: TierObject?,
    on executor: any Executor
  ) {
    func start(_ index: Int, _ object: TierObject, _ directory: ObjectFormat.Directory) {
      fetch(Self.group(around: index, in: directory).map(\.extent), of: object, on: executor) { _ in
      }
    }
    let following = Self.group(around: index, in: directory).endIndex
    if following < directory.blocks.count { return start(following, object, directory) }
    guard let next else { return }
    self.directory(of: next, on: executor) {
      if case .success(let found) = $0 { start(0, next, found) }
    }
  }

  private static func group(around index: Int, in directory: ObjectFormat.Directory)
    -> ArraySlice<ObjectFormat.Block>
  {
    let blocks = directory.blocks
    let start = blocks[index].extent.range.lowerBound / groupBytes * groupBytes
    let first = blocks.partitionIndex { $0.extent.range.lowerBound >= start }
    return blocks[
      first..<blocks.partitionIndex { $0.extent.range.lowerBound >= start + groupBytes }]
  }

  /// Fetches adjacent extents with one request.
  private func fetch(
    _ wanted: [ObjectFormat.Extent], of object: TierObject, on executor: any Executor,
    reply: @escaping Reply<[ByteBuffer]>
  ) {
    let range = wanted[0].range.lowerBound..<wanted[wanted.count - 1].range.upperBound
    extents.value(range.lowerBound, of: object, bytes: range.count, on: executor, reply: reply) {
      download(range, of: object, reply: $0) { bytes throws(LogError) in
        try wanted.map { extent throws(LogError) in
          try ObjectFormat.slice(extent, of: object, in: bytes, at: range.lowerBound)
        }
      }
    }
  }
}
