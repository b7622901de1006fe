// Operates a node's gate as the catalog's entries for a running backup demand.
import Wire

/// Every node has one. Confined to the catalog's executor.
///
/// Invariant: purges are held whenever this node's copy of the catalog has the lease. A node that cannot hold them any
/// longer deletes the lease first, so a backup that still has its lease at the end has missed nothing.
final class BackupHold {
  static let bucket = "backup"
  /// The value is the name of the node that takes the backup, a space and a random number.
  static let leaseKey = "lease"
  /// The value is the longest pause of appends in milliseconds, or 0 to end the pause.
  static let pauseKey = "pause"
  static let leaseTime = Duration.seconds(30)
  static let pauseMax = Duration.seconds(10)

  private let gate: GatedLogs
  private let meta: any MetaStore
  private let time: any TimeSource
  private let executor: any Executor
  private var lease: (revision: Revision, expiry: Duration)?
  private var pauseRevision: Revision?
  private var leaseTimer: ScheduledJob?
  private var pauseTimer: ScheduledJob?

  /// Call this before the store purges anything.
  init(
    _ gate: GatedLogs, _ meta: any MetaStore, node: String, time: any TimeSource,
    on executor: any Executor
  ) {
    self.gate = gate
    self.meta = meta
    self.time = time
    self.executor = executor
    pauseRevision = entry(Self.pauseKey)?.revision
    guard let found = entry(Self.leaseKey) else { return }
    gate.holdPurges()
    // This node's previous process left the lease behind.
    if found.value.starts(with: "\(node) ".utf8) { lease = (found.revision, time.monotonic) }
  }

  private func entry(_ key: String) -> MetaRecord? {
    try? meta.list(Self.bucket).first { $0.key == key }
  }

  /// Call this after every change of the bucket.
  func update() {
    updateLease()
    guard let pause = entry(Self.pauseKey), pause.revision != pauseRevision else { return }
    pauseRevision = pause.revision
    pauseTimer?.cancel()
    let milliseconds = Int(String(decoding: pause.value, as: UTF8.self)) ?? 0
    guard milliseconds > 0 else { return gate.resumeAppends() }
    gate.pauseAppends()
    pauseTimer = executor.schedule(after: min(.milliseconds(milliseconds), Self.pauseMax)) {
      [gate] in gate.resumeAppends()
    }
  }

  private func updateLease() {
    leaseTimer?.cancel()
    guard let revision = entry(Self.leaseKey)?.revision else { return gate.releasePurges() }
    gate.holdPurges()
    let now = time.monotonic
    if lease?.revision != revision { lease = (revision, now + Self.leaseTime) }
    if lease?.expiry ?? now <= now || gate.hasHeldPurges && gate.capacity?.isLow == true {
      meta.delete(Self.bucket, Self.leaseKey, if: .at(revision), on: executor) { _ in }
    }
    let hold = Confined(self, to: executor)
    leaseTimer = executor.schedule(after: .milliseconds(250)) { hold.value.updateLease() }
  }
}
