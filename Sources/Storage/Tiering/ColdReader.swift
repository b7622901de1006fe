// Reads and searches the records of a shard that are in the bucket.
import NIOCore
import StorageCore
import Wire

/// Confined to the shard's executor. A missing or corrupt object fails the call, and is never skipped.
struct ColdReader {
  private let objects: ShardObjects
  private var fetcher: ObjectFetcher { objects.context.fetcher }
  private var executor: any Executor { objects.executor }

  init(_ objects: ShardObjects) { self.objects = objects }

  /// Replies with frames from one block. `from` must be less than the entry's end.
  func read(from: Offset, bytesMax: Int, reply: @escaping (ReadOutcome) -> Void) {
    withRetry(at: from) { index, reply in
      read(from: from, bytesMax: bytesMax, in: index, reply: reply)
    } reply: { (result: Result<FrameChunk, LogError>) in
      guard let entry = objects.entry, entry.deletedAt == nil else { return reply(.failed(.gone)) }
      guard from >= entry.earliest else { return reply(.trimmed(earliest: entry.earliest)) }
      switch result {
      case .success(let chunk):
        objects.context.health.clearCorruption(of: objects.shard, in: chunk.start..<chunk.end)
        reply(.frames(chunk))
      case .failure(let error): reply(.failed(error))
      }
    }
  }

  private func read(
    from: Offset, bytesMax: Int, in index: TierIndex, reply: @escaping Reply<FrameChunk>
  ) {
    let spans = index.spans(from: from)
    guard let span = spans.first, span.object.base <= from else {
      return reply(.failure(missing(from, in: index)))
    }
    let object = span.object
    let deliver: Reply<FrameChunk> = onLocalSuccess(else: reply) { chunk in
      reply(.success(chunk.part(from: from, bytesMax: chunk.end > span.end ? 1 : bytesMax)))
    }
    let fetch: Reply<ObjectFormat.Directory> = onLocalSuccess(else: reply) { directory in
      let number = directory.blocks.partitionIndex { $0.offsets.upperBound > from }
      fetcher.block(number, of: object, directory, on: executor, reply: deliver)
      // A reader that arrives at the start of a block has probably finished the previous one.
      if bytesMax > 1, from == directory.blocks[number].offsets.lowerBound {
        fetcher.readAhead(after: number, directory, in: spans, on: executor)
      }
    }
    fetcher.directory(of: object, on: executor, reply: fetch)
  }

  /// Replies with the first record at or after `time`, or with `limit` if there is none before that offset.
  func find(_ time: Timestamp, before limit: Offset, reply: @escaping Reply<Offset>) {
    withRetry(at: nil) { index, reply in
      let search = TimeSearch(for: time, now: objects.context.time.now)
      let earliest = objects.entry?.earliest ?? limit
      let spans = index.spans(from: earliest).prefix { $0.object.base < limit }
      let check: Reply<Offset?> = onLocalSuccess(else: reply) { found in
        let offset = min(found ?? limit, limit)
        // Missing objects that precede the result might have had an earlier match.
        let gap = index.gaps.first { $0.lowerBound < offset && offset <= $0.upperBound }
        if let gap, offset > earliest { return reply(.failure(missing(gap.lowerBound, in: index))) }
        reply(.success(max(offset, earliest)))
      }
      find(search, in: spans, reply: check)
    } reply: { result in
      reply(result)
    }
  }

  private func find(
    _ search: TimeSearch, in spans: ArraySlice<TierIndex.Span>, reply: @escaping Reply<Offset?>
  ) {
    var (search, rest) = (search, spans)
    while let span = rest.popFirst() {
      let object = span.object
      if let found = search.visit(object.base, stamped: object.firstTime) {
        return reply(.success(found))
      }
      guard object.firstTime < search.time, search.time <= object.lastTime else { continue }
      let scan: Reply<FrameChunk> = onLocalSuccess(else: reply) { chunk in
        var found: Offset?
        chunk.forEachFrame { header, _ in
          guard found == nil, header.baseOffset < span.end else { return }
          found = search.visit(header.baseOffset, stamped: header.timestamp)
        }
        if found == nil { find(search, in: rest, reply: reply) } else { reply(.success(found)) }
      }
      let fetch: Reply<ObjectFormat.Directory> = onLocalSuccess(else: reply) { directory in
        let number = directory.blocks.partitionIndex { $0.lastTime >= search.time }
        fetcher.block(number, of: object, directory, on: executor, reply: scan)
      }
      return fetcher.directory(of: object, on: executor, reply: fetch)
    }
    reply(.success(search.candidate))
  }

  /// Searches the filters of one object. After a failure, nothing is skipped, so the read that follows reports it.
  func seek(_ key: KeyDigest, from: Offset, reply: @escaping (KeyRun) -> Void) {
    let everything = KeyRun(offsets: from..<Offset(.max))
    objects.withIndex { index in
      guard let spans = try? index.get().spans(from: from), let span = spans.first,
        span.object.base <= from
      else { return reply(everything) }
      if from == span.object.base { fetcher.searchAhead(in: spans, on: executor) }
      fetcher.filters(of: span.object, on: executor) { filters in
        guard let filters = try? filters.get() else { return reply(everything) }
        var run = Self.firstRun(of: [key.hash], in: filters, within: from..<span.end)
        // A request to the bucket takes about as long as reading this much, which limits the time of a page.
        run.scannedBytes = 256 << 10
        reply(run.offsets.upperBound > from ? run : everything)
      }
    }
  }

  static func firstRun(of hashes: [UInt64], in filters: ByteBuffer, within range: Range<Offset>)
    -> KeyRun
  {
    var run = KeyRun(offsets: range.lowerBound..<range.lowerBound, bytes: 0)
    KeyFilter.forEachBlock(of: filters, hashes: hashes) { block in
      guard block.offsets.overlaps(range) else { return true }
      guard block.mayContain || run.offsets.isEmpty else { return false }
      let end = min(block.offsets.upperBound, range.upperBound)
      // Blocks that are out of order or impossibly large are corrupt, and end the search as a wrong checksum does.
      guard end >= run.offsets.upperBound, block.frameBytes <= .max - run.bytes else {
        return false
      }
      run.offsets = (block.mayContain ? run.offsets.lowerBound : end)..<end
      if block.mayContain { run.bytes += block.frameBytes }
      return true
    }
    return run
  }

  /// Repeats `work` once with a new listing if an object is missing or corrupt, as it is after an erasure.
  private func withRetry<Value>(
    at offset: Offset?, _ work: @escaping (TierIndex, @escaping Reply<Value>) -> Void,
    reply: @escaping Reply<Value>
  ) {
    let finish: Reply<Value> = { result in
      if case .failure(let error) = result {
        objects.needsCheck = true
        objects.context.health.readFailures.add(1)
        if case .damaged = error, let offset { objects.report(error, as: .corruption, at: offset) }
        if error.isTemporary { objects.unreadable = offset ?? objects.unreadable }
      }
      guard case .failure(.damaged(let name, let position, let reason)) = result else {
        return reply(result)
      }
      // The bytes may have changed in transit, and an object can be restored, so a retry can succeed.
      let text =
        "the object \(name) or its download is corrupt at byte \(position) (\(reason)); if that "
        + "persists, run `millrace verify`"
      reply(.failure(.bucket(text)))
    }
    let retry: Reply<Value> = { result in
      guard case .failure(.damaged) = result else { return finish(result) }
      objects.list(onLocalSuccess(else: finish) { work($0, finish) })
    }
    objects.withIndex(onLocalSuccess(else: finish) { work($0, retry) })
  }

  private func missing(_ offset: Offset, in index: TierIndex) -> LogError {
    .bucket(TierIndex.describe(index.gaps.first { $0.contains(offset) } ?? offset..<offset + 1))
  }
}
