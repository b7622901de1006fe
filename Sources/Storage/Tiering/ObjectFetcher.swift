// Downloads, verifies and caches the parts of objects.
import NIOCore
import StorageCore
import Synchronization
import Wire

/// Each method is called and replies on its `executor`.
final class ObjectFetcher: Sendable {
  /// A request that reads ahead ends with the block that reaches this size.
  private static let requestBytes = 896 << 10
  /// The limit on requests that read ahead. The bucket's other connections stay free for readers that wait.
  private static let requestsAheadMax = 12
  private static let objectsAheadMax = 32
  /// The parts of `extents` other than blocks, which use their index.
  private static let wholePart = -1
  private static let filtersPart = -2

  private let objects: any ObjectStore
  private let health: TierHealth
  let decompressor: any Executor
  private let directories: ObjectCache<ObjectFormat.Directory>
  /// Verified bytes, as they are stored.
  private let extents: ObjectCache<ByteBuffer>
  private let blocks: ObjectCache<FrameChunk>
  /// An object of at most this size is downloaded whole, with one request.
  private let smallBytes: Int
  private let readers: ReadAhead
  private let requestsAhead = Atomic<Int>(0)

  init(
    _ objects: any ObjectStore, _ health: TierHealth, cacheBytes: Int, on decompressor: any Executor
  ) {
    self.objects = objects
    self.health = health
    self.decompressor = decompressor
    let extentBytes = cacheBytes / 16 * 13
    directories = ObjectCache(bytesMax: cacheBytes / 16)
    extents = ObjectCache(bytesMax: extentBytes)
    blocks = ObjectCache(bytesMax: cacheBytes / 8)
    smallBytes = min(256 << 10, cacheBytes / 256)
    readers = ReadAhead(lifetime: extentBytes / 2)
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
      loaded in
      guard isSmall(object) else {
        return download(ObjectFormat.directoryRange(of: object), of: object, reply: loaded) {
          bytes throws(LogError) in try ObjectFormat.directory(of: object, bytes)
        }
      }
      let parse: Reply<ByteBuffer> = onLocalSuccess(else: loaded) { bytes in
        loaded(Result { () throws(LogError) in try ObjectFormat.directory(ofWhole: object, bytes) })
      }
      whole(object, on: executor, reply: parse)
    }
  }

  /// Replies with one `KeyFilter` block for each block of the object.
  func filters(of object: TierObject, on executor: any Executor, reply: @escaping Reply<ByteBuffer>)
  {
    let found: Reply<ByteBuffer> = onLocalSuccess(else: reply) {
      reply(.success(ByteBuffer($0.readableBytesView.dropFirst(ObjectFormat.skippableHeaderBytes))))
    }
    directory(
      of: object, on: executor,
      reply: onLocalSuccess(else: reply) {
        self.fetch($0.filters, as: Self.filtersPart, of: object, on: executor, reply: found)
      })
  }

  func block(
    _ index: Int, of object: TierObject, _ directory: ObjectFormat.Directory,
    on executor: any Executor, reply: @escaping Reply<FrameChunk>
  ) {
    let block = directory.blocks[index]
    blocks.value(index, of: object, bytes: block.bytes, on: executor, reply: reply) { loaded in
      let decode: Reply<ByteBuffer> = onLocalSuccess(else: loaded) { [decompressor] bytes in
        decompressor.execute {
          loaded(
            Result { () throws(LogError) in try ObjectFormat.frames(block, of: object, bytes) })
        }
      }
      fetch(block.extent, as: index, of: object, on: executor, reply: decode)
    }
  }

  private func isSmall(_ object: TierObject) -> Bool { object.storedBytes <= smallBytes }

  private func fetch(
    _ extent: ObjectFormat.Extent, as part: Int, of object: TierObject, on executor: any Executor,
    reply: @escaping Reply<ByteBuffer>
  ) {
    let range = extent.range
    guard !isSmall(object) else {
      return whole(object, on: executor) { result in
        reply(
          result.map { $0.getSlice(at: $0.readerIndex + range.lowerBound, length: range.count)! })
      }
    }
    extents.value(part, of: object, bytes: range.count, on: executor, reply: reply) {
      download(range, of: object, reply: $0) { bytes throws(LogError) in
        try ObjectFormat.slice(extent, of: object, in: bytes, at: range.lowerBound)
      }
    }
  }

  /// Replies with an object whose checksums are all correct.
  private func whole(
    _ object: TierObject, on executor: any Executor, reply: @escaping Reply<ByteBuffer>
  ) {
    extents.value(Self.wholePart, of: object, bytes: object.storedBytes, on: executor, reply: reply)
    {
      download(nil, of: object, reply: $0) { bytes throws(LogError) in
        let directory = try ObjectFormat.directory(ofWhole: object, bytes)
        for extent in directory.blocks.map(\.extent) + [directory.filters] {
          _ = try ObjectFormat.slice(extent, of: object, in: bytes, at: 0)
        }
        // The response's buffer can be much larger than its contents.
        return ByteBuffer(bytes: bytes.readableBytesView)
      }
    }
  }

  // MARK: Reading ahead

  /// Starts the downloads that a reader will need after block `index` of the first of `spans`, which it has just begun.
  func readAhead(
    after index: Int, _ directory: ObjectFormat.Directory, in spans: ArraySlice<TierIndex.Span>,
    on executor: any Executor
  ) {
    guard let span = spans.first else { return }
    let block = directory.blocks[index]
    let end = min(block.offsets.upperBound, span.end)
    let window = readers.window(
      entering: block.offsets.lowerBound..<end, of: span.object.shard,
      bytes: block.extent.range.count, isLast: spans.count == 1 && end == span.end)
    var room = window
    if !isSmall(span.object) {
      room = fetchAhead(
        directory.blocks[(index + 1)...], of: span, room: room, window: window, on: executor)
    }
    fetchAhead(spans.dropFirst().prefix(Self.objectsAheadMax), room, of: window, on: executor)
  }

  /// Starts to download the small objects that follow the first of `spans`, for a search that has just reached it.
  func searchAhead(in spans: ArraySlice<TierIndex.Span>, on executor: any Executor) {
    guard let span = spans.first, isSmall(span.object) else { return }
    let following = spans.dropFirst().prefix(Self.objectsAheadMax).prefix { isSmall($0.object) }
    let window = readers.window(
      entering: span.object.base..<span.end, of: span.object.shard, bytes: span.object.storedBytes,
      isLast: following.isEmpty)
    fetchAhead(following, window, of: window, on: executor)
  }

  private func fetchAhead(
    _ spans: ArraySlice<TierIndex.Span>, _ room: Int, of window: Int, on executor: any Executor
  ) {
    var room = room
    for span in spans where room > 0 {
      let object = span.object
      if isSmall(object) {
        room -= object.storedBytes + ObjectCache<ByteBuffer>.overheadBytes
        guard room >= 0, !extents.has(Self.wholePart, of: object), beginRequest() else { continue }
        whole(object, on: executor) { _ in self.endRequest() }
      } else if let known = directories.cached(0, of: object) {
        room = fetchAhead(known.blocks[...], of: span, room: room, window: window, on: executor)
      } else {
        // A later call fetches the blocks.
        room -= object.storedBytes
        guard !directories.has(0, of: object), beginRequest() else { continue }
        directory(of: object, on: executor) { _ in self.endRequest() }
      }
    }
  }

  /// Requests those of `wanted` that fit into `room` and are not cached. Returns the room that is left.
  private func fetchAhead(
    _ wanted: ArraySlice<ObjectFormat.Block>, of span: TierIndex.Span, room: Int, window: Int,
    on executor: any Executor
  ) -> Int {
    var room = room
    var (start, bytes) = (wanted.startIndex, 0)
    let wanted = wanted[..<wanted.partitionIndex { $0.offsets.lowerBound >= span.end }]
    for index in wanted.indices {
      let size = wanted[index].extent.range.count
      room -= size
      // The incomplete request waits until the reader has made more room.
      guard room >= 0 else { return 0 }
      let isKnown = extents.has(index, of: span.object)
      bytes += size
      guard isKnown || bytes >= min(Self.requestBytes, window / 4) || index + 1 == wanted.endIndex
      else { continue }
      request(wanted[start..<(isKnown ? index : index + 1)], of: span.object, on: executor)
      (start, bytes) = (index + 1, 0)
    }
    return room
  }

  /// Fetches adjacent blocks with one request.
  private func request(
    _ wanted: ArraySlice<ObjectFormat.Block>, of object: TierObject, on executor: any Executor
  ) {
    guard !wanted.isEmpty, beginRequest() else { return }
    var parts: [(extent: ObjectFormat.Extent, loaded: ObjectCache<ByteBuffer>.Loaded)] = []
    for index in wanted.indices {
      let extent = wanted[index].extent
      extents.value(index, of: object, bytes: extent.range.count, on: executor, reply: { _ in }) {
        parts.append((extent, $0))
      }
    }
    guard let first = parts.first, let last = parts.last else { return endRequest() }
    let range = first.extent.range.lowerBound..<last.extent.range.upperBound
    let divide: ObjectCache<ByteBuffer>.Loaded = { [self, parts] result in
      endRequest()
      for (extent, loaded) in parts {
        let slice = Result { () throws(LogError) -> ByteBuffer in
          try ObjectFormat.slice(extent, of: object, in: result.get(), at: range.lowerBound)
        }
        // A slice would keep the whole response in memory.
        loaded(slice.map { ByteBuffer(bytes: $0.readableBytesView) })
      }
    }
    download(range, of: object, reply: divide) { $0 }
  }

  private func beginRequest() -> Bool {
    if requestsAhead.add(1, ordering: .relaxed).oldValue < Self.requestsAheadMax { return true }
    endRequest()
    return false
  }

  private func endRequest() { requestsAhead.subtract(1, ordering: .relaxed) }
}
