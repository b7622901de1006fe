// Keeps a restored store from expiring the history that its former store had decided to keep after the backup.
import Engine
import Logging
import Synchronization
import Wire

/// Gives each tiered stream the longer of its own retention and that in the former store's last snapshot. The Engine
/// must suspend the retention of tiered streams while `isPending` is true.
package final class FormerRetention: Sendable {
  private static let startWait = Duration.seconds(10)
  private static let backoff = Backoff(from: .milliseconds(500), upTo: .seconds(60))

  private let owner: BucketOwner
  private let key: SnapshotKey
  private let discarded: [String]
  private let pending: Atomic<Bool>
  private let failure = Mutex<BucketNotice?>(nil)

  /// - Parameter discarded: The former stores whose later changes the operator has given up.
  package init(_ owner: BucketOwner, key: SnapshotKey, discarding discarded: [String]) {
    self.owner = owner
    self.key = key
    self.discarded = discarded
    pending = Atomic(owner.identity.lacksFormerRetention)
  }

  private var context: BucketContext { owner.context }
  package var isPending: Bool { pending.load(ordering: .acquiring) }
  package var notice: BucketNotice? { isPending ? failure.withLock { $0 } : nil }

  /// Waits a limited time for the first attempt. Further attempts run in the background.
  package func adopt(in engine: Engine) async {
    guard isPending else { return }
    let _: Void? = await context.within(Self.startWait) { await self.run(engine, failures: 0) }
  }

  private func run(_ engine: Engine, failures: Int) async {
    do {
      try await attempt(engine)
      pending.store(false, ordering: .releasing)
    } catch {
      guard !context.isStopped else { return }
      report((error as? BucketFailure)?.reason ?? "\(error)")
      context.spawn { [self] in
        await context.sleep(Self.backoff.delay(afterFailures: failures + 1))
        await run(engine, failures: failures + 1)
      }
    }
  }

  private func report(_ reason: String) {
    let message = """
      Retention and expiry are suspended for tiered streams, because the former store may have \
      extended them, and its snapshot cannot be read: \(reason).
      """
    let earlier = failure.withLock { $0 }
    if earlier == nil { context.logger.warning("\(message)") }
    let notice = BucketNotice(
      .retentionSuspended, message,
      nextStep: """
        Fix the reported cause; the server retries automatically. If the former store's key is \
        lost, check the retention of each tiered stream, and restart with --tier-discard-uploads \
        \(owner.identity.predecessors.joined(separator: ",")), which also deletes the records \
        that it uploaded after the backup.
        """, since: earlier?.since ?? context.time.now)
    failure.withLock { $0 = notice }
  }

  private func attempt(_ engine: Engine) async throws {
    // Another node may have finished meanwhile.
    if try await owner.identification.update({ _ in })?.lacksFormerRetention == true {
      for record in try await formerStreams() { try await extend(like: record, engine) }
      try await owner.identification.update { $0.lacksFormerRetention = false }
    }
    try await engine.catchUpIfClustered()
  }

  /// Starts with the store that has the newest snapshot. If that store had not adopted the retention of its own former
  /// store yet, the earlier stores count too.
  private func formerStreams() async throws -> [MetaRecord] {
    let bucket = BucketReader(owner.objects, on: context.executor)
    let stores = owner.identity.predecessors.filter { !discarded.contains($0) }
    var names = try await SnapshotName.list(in: bucket).filter { stores.contains($0.store) }
    var streams: [MetaRecord] = []
    while let store = names.last?.store {
      let choice = try await newestReadable(of: names.filter { $0.store == store }, in: bucket)
      streams += choice.snapshot.entries[StoredStream.bucket] ?? []
      guard choice.identity.lacksFormerRetention else { break }
      names.removeAll { $0.store == store }
    }
    return streams
  }

  /// - Parameter names: The snapshots of one store, oldest first. Must not be empty.
  private func newestReadable(of names: [SnapshotName], in bucket: BucketReader) async throws
    -> SnapshotChoice
  {
    do {
      return try await SnapshotChoice(names[names.count - 1], of: names, in: bucket, key: key)
    } catch is BucketFailure where names.count > 1 {
      return try await newestReadable(of: names.dropLast(), in: bucket)
    }
  }

  private func extend(like record: MetaRecord, _ engine: Engine) async throws {
    guard let former = try? StoredStream(name: record.key, decoding: record.value),
      former.spec.tier != nil, let own = engine.stream(named: record.key),
      Self.extended(own.document, like: former) != nil
    else { return }
    try await context.update(StoredStream.bucket, record.key) { stored in
      guard let stored else { return nil }
      let document = try StoredStream(name: stored.key, decoding: stored.value)
      return Self.extended(document, like: former)?.encoded ?? stored.value
    }
    let error: MetaError? = await context.wait {
      engine.catalog.streams.refresh(record.key, on: engine.lanes[0], then: $0)
    }
    if let error { throw error }
    context.logger.warning(
      "extended a stream's retention or expiry, as the former store had done after the backup",
      metadata: ["stream": "\(record.key)"])
  }

  /// Returns the new document, or nil if it needs no change.
  private static func extended(_ stored: StoredStream, like former: StoredStream) -> StoredStream? {
    guard stored.incarnation == former.incarnation else { return nil }
    var stream = stored
    stream.spec.retention = Retention(
      age: larger(stored.spec.retention.age, former.spec.retention.age),
      bytes: larger(stored.spec.retention.bytes, former.spec.retention.bytes))
    switch (stored.spec.lifecycle.expiry, former.spec.lifecycle.expiry) {
    case (.at(let own), .at(let other)): stream.spec.lifecycle.expiry = .at(max(own, other))
    case (.idle(let own), .idle(let other)): stream.spec.lifecycle.expiry = .idle(max(own, other))
    default: stream.spec.lifecycle.expiry = nil
    }
    return stream == stored ? nil : stream
  }

  /// Nil means unlimited.
  private static func larger<Limit: Comparable>(_ one: Limit?, _ other: Limit?) -> Limit? {
    one.flatMap { one in other.map { max(one, $0) } }
  }
}
