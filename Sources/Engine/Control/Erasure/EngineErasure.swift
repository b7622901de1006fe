// Erases the records of keys from a stream, and reports the progress of their removal from storage.
import Synchronization
import Wire

package struct ErasureReceipt: Sendable {
  package var id: UInt64
  /// The revision of the stream that includes the erasure.
  package var stream: Stream
  /// For each shard, the offset from which records of the keys are kept.
  package var ends: [Offset]
}

package struct ErasureStatus: Sendable {
  package typealias Request = ErasureSummary

  /// Oldest first.
  package var pending: [Request]
  /// The latest completed erasures, oldest first.
  package var recent: [Request]
  package var pendingKeys: Int
  package var completedKeys: Int
  /// When the removal of the oldest pending erasure is due to start.
  package var startsBy: Timestamp?
  /// A sentence about the oldest pending erasure, or nil if none is pending.
  package var waitingFor: String?

  /// Every erasure up to this ID is complete.
  package var completedThrough: UInt64 { recent.last?.id ?? 0 }
  package var completedAt: Timestamp? { recent.last?.completedAt }
}

extension Engine {
  /// Hides the existing records of `keys` on every node, and schedules their removal from storage. A call that fails
  /// can be repeated.
  /// - Parameter limits: For each shard, the offset from which records are kept, instead of its tail. The stream of a
  ///   view requires it, because its later changes must still add up to its rows.
  package func erase(
    keys: [[UInt8]], in stream: Stream, before limits: [Offset]? = nil,
    origin: ErasureOrigin? = nil, on executor: any Executor,
    reply: @escaping CatalogReply<ErasureReceipt>
  ) {
    let finish: CatalogReply<ErasureReceipt> = { result in executor.run { reply(result) } }
    guard stream.view == nil || limits != nil, !ResourceName.isSystemStream(stream.name) else {
      let reason = "records cannot be erased from a system stream or from the stream of a view."
      return finish(.failure(.invalid(field: "key", reason: reason)))
    }
    guard (1...StreamErasures.keysPerRequestMax).contains(keys.count) else {
      let reason =
        "a request erases 1 to \(StreamErasures.keysPerRequestMax) keys, not \(keys.count)."
      return finish(.failure(.invalid(field: "keys", reason: reason)))
    }
    refresh(stream.shards, on: executor) { [self] error in
      if let error {
        return finish(.failure(error == .gone ? .notFound : .failed("\(error)", applied: .no)))
      }
      let ends = limits ?? stream.shards.map(\.tail)
      ReaderPositions.collect(of: stream, in: self, on: executor) { [self] all in
        let positions = all.neededBy(cascade: origin != nil)
        positions.findUndeliveredDeletes(of: keys, before: ends, in: self, on: executor) {
          [self] kept in
          let stored: CatalogReply<Stream> = onSuccess(else: finish) { [self] changed in
            let receipt = ErasureReceipt(
              id: changed.erasures?.generation ?? 0, stream: changed, ends: ends)
            confirm(receipt, keyCount: keys.count, on: executor, reply: finish)
          }
          let listed = erasureList.recording(on: executor, then: stored)
          changeErasures(of: stream, on: executor, reply: listed) {
            [time = catalog.time] erasures throws(CatalogError) in
            try erasures.add(keys, ends: ends, now: time.now, keptDeletes: kept, origin: origin)
          }
        }
      }
    }
  }

  private func confirm(
    _ receipt: ErasureReceipt, keyCount: Int, on executor: any Executor,
    reply: @escaping CatalogReply<ErasureReceipt>
  ) {
    ErasureConfirmation(self, on: executor).request(for: receipt.stream) { [self] result in
      if let failure = result.failure {
        return reply(.failure(.failed("the erasure is stored, but \(failure)", applied: .maybe)))
      }
      catalog.erasures.requestedKeys.wrappingAdd(keyCount, ordering: .relaxed)
      reply(.success(receipt))
    }
  }

  /// Stores a change, if there is one, and replies on any thread. The other nodes learn of it from their watches.
  func changeErasures(
    of stream: Stream, on executor: any Executor, reply: @escaping CatalogReply<Stream>,
    by change: @escaping @Sendable (inout StreamErasures) throws(CatalogError) -> Void
  ) {
    catalog.streams.modify(stream.name, on: executor) { current, decide throws(CatalogError) in
      guard let current, current.incarnation == stream.incarnation else { throw .notFound }
      var (document, erasures) = (current.document, current.erasures ?? StreamErasures())
      try change(&erasures)
      document.erasures = erasures
      decide(.success(erasures == current.erasures ? .keep : .put(document)))
    } reply: { outcome in
      reply(outcome.map { $0.entry! })
    }
  }

  /// Returns nil if nothing was ever erased from the stream. Every node has the status.
  package func erasureStatus(of stream: Stream) -> ErasureStatus? {
    guard let erasures = stream.erasures, erasures.generation > 0 else { return nil }
    var status = ErasureStatus(
      pending: erasures.pending.map(\.summary), recent: erasures.recent,
      pendingKeys: erasures.pendingKeys, completedKeys: erasures.completedKeys)
    guard let oldest = status.pending.first?.requestedAt else { return status }
    let start = Timestamp(milliseconds: oldest.milliseconds + settings.eraseInterval.milliseconds)
    status.startsBy = start
    if erasures.pending[0].keptDeletes != nil {
      status.waitingFor =
        "A subscription, destination, query or view has not settled a record that deletes one of "
        + "the keys. That record stays readable until it has, or until --erase-reader-timeout "
        + "has passed. Resume or delete the readers that are behind. This stream's erasure lists "
        + "them in readers_behind."
    } else if let obstacle = erasures.obstacle {
      status.waitingFor = "Shard \(obstacle.shard): \(obstacle.reason)"
    } else if catalog.time.now < start {
      status.waitingFor = "The removal starts with the next batch of erasures (--erase-interval)."
    } else {
      status.waitingFor = "The records are being removed from storage."
    }
    return status
  }

  /// Sorted by name.
  package var streamsWithPendingErasures: [Stream] { catalog.erasures.pending }

  var erasureSamples: [MetricSample] {
    let (pending, now) = (streamsWithPendingErasures.compactMap(\.erasures), catalog.time.now)
    let oldest = pending.compactMap { $0.pending.first?.summary.requestedAt }.min() ?? now
    return [
      MetricSample(
        "millrace_erasure_keys_total", .counter,
        "Keys erased through this server since it started.",
        value: Double(catalog.erasures.requestedKeys.load(ordering: .relaxed))),
      MetricSample(
        "millrace_erasure_pending_keys", .gauge,
        "Erased keys whose records are hidden, but not yet removed from storage.",
        value: Double(pending.reduce(0) { $0 + $1.pendingKeys })),
      MetricSample(
        "millrace_erasure_oldest_pending_seconds", .gauge, "Age of the oldest unfinished erasure.",
        value: Double(max(0, now.milliseconds - oldest.milliseconds)) / 1000),
    ]
  }
}
