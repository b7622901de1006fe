// Replaces a shard's latest objects with fewer and larger ones.
import NIOCore
import StorageCore
import Wire

/// A merge is committed like an upload: its objects have new IDs, and a compare-and-set makes the last one the head. A
/// crash or a former owner therefore leaves only uncommitted objects. `ObjectCollector` deletes those, and the sources.
///
/// Confined to the executor of its objects. It does not need the log.
final class ObjectMerger {
  /// The sources that are downloaded at once. Readers need the same connections.
  private static let downloadsMax = 4
  /// After this many failures in a row, a problem is listed, and later merges leave out a source that is corrupt.
  private static let attemptsMax = 3

  private let objects: ShardObjects
  private var isRunning = false
  private var failures = 0
  private var retryAt: Duration?
  private var floor = Offset.zero
  /// The state for which no merge was worthwhile.
  private var settled: (head: UInt64, fence: UInt64, evicted: Offset)?

  private var context: TierContext { objects.context }

  init(_ objects: ShardObjects) { self.objects = objects }

  /// Calls `then` only if it runs.
  /// - Parameter evicted: The start of the local log.
  func runIfDue(_ assignment: TierAssignment, evicted: Offset, then: @escaping () -> Void) {
    guard !isRunning, retryAt.map({ $0 <= context.time.monotonic }) ?? true,
      plan(assignment, evicted: evicted) != nil
    else { return }
    isRunning = true
    let merge: (@escaping Reply<Void>) -> Void = { [self] reply in
      // The jobs that ran meanwhile may have changed the chain.
      guard let plan = plan(assignment, evicted: evicted), let start = objects.entry else {
        return reply(.success(()))
      }
      write(plan.groups[...], after: [], start, assignment, reply)
    }
    objects.runJob(merge) { [self] result in
      isRunning = false
      failures = result.failure == nil ? 0 : failures + 1
      if let error = result.failure, failures >= Self.attemptsMax {
        objects.report(error, as: .merge)
      } else if failures == 0 {
        context.health.clear(.merge, of: objects.shard)
      }
      if failures > 0 {
        objects.needsCheck = true
        let options = context.options
        let backoff = Backoff(from: options.checkInterval, upTo: options.sweepInterval)
        retryAt = context.time.monotonic + backoff.delay(afterFailures: failures)
      }
      then()
    }
  }

  private func plan(_ assignment: TierAssignment, evicted: Offset) -> MergePlan? {
    let options = context.options
    guard let window = assignment.policy.local, !options.isReadOnly, !objects.needsCheck,
      let entry = objects.entry, entry.deletedAt == nil, let index = objects.current,
      index.isCurrent(for: entry), index.entry.end == entry.end
    else { return nil }
    if let settled, settled == (entry.head, entry.fence, evicted) { return nil }
    let limits = MergePlan.Limits(
      bytesMax: min(options.mergedBytes, assignment.objectBytesMax(options)),
      timeMax: assignment.objectTimeMax, evicted: evicted, localTimeMax: window / 4,
      savedMin: options.mergeSavesMin, bytesPerSaved: options.mergeBytesPerSaved, floor: floor)
    guard let plan = MergePlan(index, from: entry.earliest, in: options.storeID, limits) else {
      settled = (entry.head, entry.fence, evicted)
      context.health.clear(.merge, of: objects.shard)
      return nil
    }
    return assignment.mayMerge() ? plan : nil
  }

  /// Stores one object for each group, and commits them together.
  private func write(
    _ groups: ArraySlice<[TierObject]>, after written: [TierObject], _ start: TierEntry,
    _ assignment: TierAssignment, _ reply: @escaping Reply<Void>
  ) {
    guard let sources = groups.first, objects.entry?.hasSameChain(as: start) == true else {
      return commit(written, isComplete: groups.isEmpty, start, assignment, reply)
    }
    var draft = sources[0]
    // The generation tells the object from an upload, which a clone of this store could have made.
    (draft.id, draft.generation) = (context.newObjectID(), 1)
    draft.previous = written.last?.id ?? draft.previous
    let store: Reply<ObjectWriter.Output> = onLocalSuccess(else: reply) { [self] output in
      let stored: Reply<Void> = onLocalSuccess(else: reply) { [self] in
        write(groups.dropFirst(), after: written + [output.object], start, assignment, reply)
      }
      objects.put(output.object, output.body, reply: stored)
    }
    copy(sources[...], to: ObjectWriter(draft, blockBytes: context.options.blockBytes), store)
  }

  private func commit(
    _ written: [TierObject], isComplete: Bool, _ start: TierEntry, _ assignment: TierAssignment,
    _ reply: @escaping Reply<Void>
  ) {
    guard let last = written.last else { return reply(.success(())) }
    objects.update { entry in
      guard isComplete, entry.hasSameChain(as: start), entry.deletedAt == nil, assignment.mayMerge()
      else { return }
      entry.head = last.id
    } reply: { [objects] result in
      objects.needsCheck = true
      let isRejected = objects.entry?.deletedAt != nil && (try? result.get().head) == start.head
      guard objects.entry == nil || isRejected else { return reply(result.map { _ in }) }
      // The stream was deleted during the merge, so its last listing or erasure may have missed the objects.
      objects.delete(written[...], reply: reply)
    }
  }

  /// Verifies the sources and adds their frames to `writer`.
  private func copy(
    _ sources: ArraySlice<TierObject>, to writer: ObjectWriter,
    _ reply: @escaping Reply<ObjectWriter.Output>
  ) {
    guard context.table.isOpen else { return reply(.failure(.gone)) }
    let (batch, rest) = (sources.prefix(Self.downloadsMax), sources.dropFirst(Self.downloadsMax))
    let resume = objects.executor.confine {
      [self] (result: Result<ObjectWriter.Output?, LogError>) in
      switch result {
      case .success(let output?): reply(.success(output))
      case .success(nil): copy(rest, to: writer, reply)
      case .failure(let error):
        if case .damaged = error, failures + 1 >= Self.attemptsMax {
          floor = batch.last?.end ?? floor
          context.health.readFailures.add(1)
        }
        reply(.failure(error))
      }
    }
    download(batch) { [self] bodies in
      context.compressor.execute { [executor = objects.executor] in
        let result = Result { () throws(LogError) -> ObjectWriter.Output? in
          for (source, body) in zip(batch, bodies) {
            try Self.add(source, body.get(), to: writer)
          }
          return rest.isEmpty ? writer.finish() : nil
        }
        executor.execute { resume(result) }
      }
    }
  }

  private static func add(_ source: TierObject, _ body: ByteBuffer, to writer: ObjectWriter)
    throws(LogError)
  {
    var isInOrder = true
    try ObjectFormat.decode(source, body) { chunk in
      isInOrder = isInOrder && writer.end ?? chunk.start == chunk.start
      if isInOrder { chunk.forEachFrame { writer.add($0, $1) } }
    }
    guard isInOrder else { throw source.corruption(at: 0, "it overlaps the previous object") }
  }

  /// Calls `then` with the results in the order of `sources`.
  private func download(
    _ sources: ArraySlice<TierObject>, then: @escaping ([Result<ByteBuffer, LogError>]) -> Void
  ) {
    var bodies = [Result<ByteBuffer, LogError>?](repeating: nil, count: sources.count)
    for (index, source) in sources.enumerated() {
      let received = objects.executor.confine { (body: Result<ByteBuffer, LogError>) in
        bodies[index] = body
        let complete = bodies.compactMap { $0 }
        if complete.count == bodies.count { then(complete) }
      }
      context.fetcher.download(nil, of: source, reply: received) { $0 }
    }
  }
}
