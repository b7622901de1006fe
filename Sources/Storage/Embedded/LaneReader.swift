// Reads a lane's shards from the in-memory cache, the write-ahead log or the segment files, and reports corruption.
import NIOCore
import StorageCore
import Wire

package final class LaneReader {
  private unowned let lane: Lane
  private let counters: LaneCounters
  private var cache: GroupCache

  init(_ lane: Lane) {
    self.lane = lane
    counters = lane.counters
    cache = GroupCache(bytesMax: lane.options.cacheBytes)
  }

  func cacheGroup(_ group: ByteBuffer, at start: WALAddress) {
    cache.insert(group, at: start)
    counters.cachedBytes.set(cache.byteCount)
  }

  func evictGroups(before address: WALAddress) {
    cache.drop(before: address)
    counters.cachedBytes.set(cache.byteCount)
  }

  func read(
    _ id: ShardID, from: Offset, bytesMax: Int, on target: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    switch locate(from, in: id) {
    case .outcome(let outcome): target.execute { reply(outcome) }
    case .entries(let entries, let end):
      if let chunk = cache.chunk(entries, end: end, bytesMax: bytesMax) {
        counters.readsFromMemory.add(1)
        return target.execute { reply(.frames(chunk)) }
      }
      readLog(entries, of: id, bytesMax: bytesMax, on: target, reply: reply)
    case .segment(let segment):
      counters.readsFromSegments.add(1)
      let (reader, lane) = (lane.context.segmentReader, lane.confined)
      readExecutor(segment.shard).execute {
        do throws(SegmentReadError) {
          let chunk = try reader.read(segment, from: from, bytesMax: bytesMax)
          target.execute { reply(.frames(chunk)) }
        } catch {
          lane.executor.execute {
            let outcome = lane.value.reader.readFailed(error, in: segment, at: from)
            target.execute { reply(outcome) }
          }
        }
      }
    }
  }

  /// Limits on the segments and bytes that one `seek` scans, so that it does not hold up other reads.
  private static let seekSegmentsMax = 64
  private static let seekBytesMax = 16 << 20

  func seek(
    _ key: KeyDigest, in id: ShardID, from: Offset, on target: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    let everything = KeyRun(offsets: from..<Offset(.max))
    guard !lane.isClosed, let shard = lane.shards[id], from >= shard.earliest,
      case let first = shard.segments.partitionIndex(where: { $0.endOffset > from }),
      first < shard.segments.count
    else { return target.execute { reply(everything) } }
    let segments = Array(shard.segments[first...].prefix(Self.seekSegmentsMax))
    let (last, reader) = (shard.segments.last!.baseOffset, lane.context.segmentReader)
    readExecutor(id).execute {
      var run = KeyRun(offsets: from..<from)
      for segment in segments where run.offsets.isEmpty && run.scannedBytes < Self.seekBytesMax {
        let (next, scanned) = (run.offsets.upperBound, run.scannedBytes)
        do throws(SegmentReadError) {
          run = try reader.seek(
            key, in: segment, from: next, isClosed: segment.baseOffset != last)
          run.scannedBytes += scanned
        } catch {
          // Return the whole segment, so that the read that follows reports the error.
          run = KeyRun(offsets: next..<segment.endOffset)
        }
      }
      let found = run
      target.execute { reply(found) }
    }
  }

  func find(
    _ time: Timestamp, in id: ShardID, on target: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    find(
      TimeSearch(for: time, now: lane.context.time.now), from: .zero, in: id, on: target,
      reply: reply)
  }

  /// Continues `search` at `start`. Timestamps never decrease within a segment.
  private func find(
    _ search: TimeSearch, from start: Offset, in id: ShardID, on target: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    guard !lane.isClosed else { return target.execute { reply(.failure(.gone)) } }
    guard let shard = lane.shards[id] else { return target.execute { reply(.success(.zero)) } }
    let (earliest, time) = (shard.earliest, search.time)
    let finish: @Sendable (Offset) -> Void = { offset in
      target.execute { reply(.success(max(offset, earliest))) }
    }
    var progress = search
    var spanning: SegmentCheckpoint?
    for segment in shard.segments where segment.endOffset > start {
      if let found = progress.visit(segment.baseOffset, stamped: segment.firstTimestamp) {
        return finish(found)
      }
      guard segment.firstTimestamp < time, segment.lastTimestamp >= time else { continue }
      spanning = segment
      break
    }
    guard let segment = spanning else {
      for entry in shard.flushing + shard.recent {
        if let found = progress.visit(entry.base, stamped: entry.timestamp) { return finish(found) }
      }
      return finish(progress.candidate ?? shard.tail)
    }
    let (reader, lane, before) = (lane.context.segmentReader, lane.confined, progress)
    readExecutor(id).execute {
      do throws(SegmentReadError) {
        let frame = try reader.find(time, in: segment)
        var progress = before
        if let found = progress.visit(frame.offset, stamped: frame.timestamp) {
          return finish(found)
        }
        lane.executor.execute { [progress] in
          lane.value.reader.find(
            progress, from: segment.endOffset, in: id, on: target, reply: reply)
        }
      } catch {
        lane.executor.execute {
          let last = Offset(segment.endOffset.rawValue - 1)
          if case .failed(let error) = lane.value.reader.readFailed(error, in: segment, at: last) {
            target.execute { reply(.failure(error)) }
          } else {
            lane.value.reader.find(time, in: id, on: target, reply: reply)
          }
        }
      }
    }
  }

  private enum Location {
    case outcome(ReadOutcome)
    /// Frames that are only in the write-ahead log. The last one ends at `end`.
    case entries(ArraySlice<FrameEntry>, end: Offset)
    case segment(SegmentCheckpoint)
  }

  private func locate(_ from: Offset, in id: ShardID) -> Location {
    if lane.isClosed { return .outcome(.failed(.gone)) }
    guard let shard = lane.shards[id] else {
      return .outcome(ReadOutcome(at: from, tail: .zero))
    }
    if from >= shard.tail { return .outcome(ReadOutcome(at: from, tail: shard.tail)) }
    if from < shard.earliest { return .outcome(.trimmed(earliest: shard.earliest)) }
    if let first = shard.recent.first, from >= first.base {
      return .entries(Self.entries(shard.recent, from: from), end: shard.tail)
    }
    if let first = shard.flushing.first, from >= first.base {
      let end = shard.recent.first?.base ?? shard.tail
      return .entries(Self.entries(shard.flushing, from: from), end: end)
    }
    let index = shard.segments.partitionIndex { $0.endOffset > from }
    precondition(
      index < shard.segments.count && shard.segments[index].baseOffset <= from,
      "shard \(id): offset \(from) is nowhere")
    return .segment(shard.segments[index])
  }

  private static func entries(_ entries: [FrameEntry], from: Offset) -> ArraySlice<FrameEntry> {
    entries[(entries.partitionIndex { $0.base > from } - 1)...]
  }

  private func readLog(
    _ entries: ArraySlice<FrameEntry>, of id: ShardID, bytesMax: Int, on target: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    counters.readsFromLog.add(1)
    var bytes = 0
    let wanted = entries.prefix { entry in
      defer { bytes += Int(entry.byteCount) }
      return bytes == 0 || bytes + Int(entry.byteCount) <= bytesMax
    }
    let reader = lane.log.pin()
    readExecutor(ShardID(UInt64(lane.context.number))).execute { [lane = lane.confined] in
      let outcome: ReadOutcome
      do throws(LogError) {
        outcome = .frames(try reader.chunk(wanted))
      } catch {
        outcome = .failed(error)
      }
      lane.executor.execute {
        lane.value.unpin(reader)
        if case .failed(let error) = outcome {
          lane.value.reader.report(error, reading: id, at: wanted.last!.base)
        }
      }
      target.execute { reply(outcome) }
    }
  }

  /// Reports any corruption, and returns the outcome for the reader.
  private func readFailed(
    _ error: SegmentReadError, in segment: SegmentCheckpoint, at offset: Offset
  )
    -> ReadOutcome
  {
    let outcome: ReadOutcome =
      switch error {
      case .failed(let error): .failed(error)
      case .gone: outcomeForMissingFile(segment, offset)
      }
    if case .failed(let error) = outcome { report(error, reading: segment.shard, at: offset) }
    return outcome
  }

  /// A segment file is missing because its records were trimmed or deleted during the read, or because it is lost.
  private func outcomeForMissingFile(_ segment: SegmentCheckpoint, _ from: Offset) -> ReadOutcome {
    guard !lane.isClosed, let shard = lane.shards[segment.shard] else { return .failed(.gone) }
    if from < shard.earliest { return .trimmed(earliest: shard.earliest) }
    return .failed(
      .damaged(
        file: SegmentFiles.records(segment.shard, segment.baseOffset), position: 0,
        "the file is missing"))
  }

  /// Runs `job` on the lane's executor once the segment reads of `shard` that are in progress have ended.
  func afterSegmentReads(of shard: ShardID, _ job: @escaping @Sendable () -> Void) {
    readExecutor(shard).execute { [executor = lane.executor] in executor.execute(job) }
  }

  /// A shard's reads share one executor, so that a sequential reader finds the position where its last read ended.
  private func readExecutor(_ shard: ShardID) -> any Executor {
    lane.context.readExecutors[Int(shard.rawValue / 7 % UInt64(lane.context.readExecutors.count))]
  }

  /// Replies with the shard's summary and its deduplication metadata, from the checkpoint store and then the log.
  func loadRecovery(
    of shard: ShardLog, _ reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    let stamped = shard.stamped
    let summary = shard.summary
    var unstamped = ShardRecovery(summary: summary, lastTimestamp: shard.lastTimestamp, stamps: [])
    unstamped.writeState = shard.writeState
    guard shard.hasStoredStamps || !stamped.isEmpty else {
      return lane.executor.execute { [unstamped] in reply(.success(unstamped)) }
    }
    let id = shard.id
    let reader = lane.log.pin()
    let checkpointer = lane.context.checkpointer
    lane.hurryBackgroundJobs()
    lane.context.checkpointExecutor.execute { [lane = lane.confined, unstamped] in
      let result: Result<ShardRecovery, LogError>
      do throws(LogError) {
        let logged = try reader.stamps(stamped)
        var recovery = unstamped
        do {
          if let load = try checkpointer.loadStamps(of: id, followedBy: logged, into: &recovery) {
            recovery.loadKeys = { load.run(on: lane, reply: $0) }
          }
        } catch {
          throw .device("\(error)")
        }
        result = .success(recovery)
      } catch {
        result = .failure(error)
      }
      lane.executor.execute {
        lane.value.unpin(reader)
        if case .failure(let error) = result {
          lane.value.reader.report(error, reading: id, at: summary.tail)
        }
        reply(result)
      }
    }
  }

  /// Records the corruption, unless the affected records were trimmed or deleted in the meantime.
  package func report(_ corruption: Corruption) {
    if let id = corruption.shard {
      guard let shard = lane.shards[id], corruption.offset >= shard.earliest else { return }
    }
    lane.context.corruption.record(corruption)
  }

  /// Records `error` if it is corruption that prevented a read of `shard` at `offset`.
  func report(_ error: LogError, reading shard: ShardID, at offset: Offset) {
    guard case .damaged(let file, let position, let reason) = error else { return }
    report(Corruption(file: file, position: position, reason: reason, shard: shard, offset: offset))
  }
}
