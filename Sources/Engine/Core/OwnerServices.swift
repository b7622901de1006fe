// The dependencies that a node gives to its shard and subscription owners.
import Synchronization
import Wire

/// The dependencies that all shard and subscription owners of a node share.
package struct OwnerServices: Sendable {
  package let log: any LogStore
  package let time: any TimeSource
  /// The epoch that this process claimed at startup. It is unique, and higher than that of every earlier process.
  package let epoch: Epoch
  let limits: ShardLimits
  package let mailboxes: Mailboxes
  package let meters: Meters
  /// Nil on a single server.
  package let cluster: Cluster?
  package var notice: @Sendable (String) -> Void = { _ in }
  var clock: ClockMonitor?
  package var ackNonce: UInt32 = 0
  package let sharedSequences = SharedSequences()
  package let suspects = SuspectShards()
  let replacement = StoreReplacement()
  var keys = KeyResources()

  /// If there are many keys, the core needs a `KeyLoader`.
  func makeCore(of shard: Shard, _ epoch: Epoch, _ recovery: ShardRecovery) -> ShardCore {
    ShardCore(
      shard: shard.id, epoch: epoch, recovery: recovery, limits: limits, resources: keys,
      defersKeys: recovery.loadKeys != nil || recovery.keys.count > keys.inlineKeysMax)
  }

  /// Returns an error if the store was replaced or `draft` is inconsistent. Readers trust a frame's metadata, so an
  /// encoding bug must not reach the log.
  func refusal(of draft: borrowing FrameDraft, for shard: Shard) -> AppendError? {
    if replacement.rejectsAppends(to: shard) { return .storeReplaced }
    do throws(FrameDamage) {
      try draft.check()
      return nil
    } catch {
      let refused = meters.misdescribed.wrappingAdd(1, ordering: .relaxed).newValue
      let reason =
        "the server encoded a batch of \(draft.count) records incorrectly (\(error))"
      // Log only the 1st, 2nd, 4th, 8th … rejection, so that a retrying client cannot flood the log.
      if refused.nonzeroBitCount == 1 {
        notice(
          "\(reason) and rejected it; shard \(shard.index), id \(shard.id), \(refused) rejected "
            + "since the server started")
      }
      return .device("\(reason), so the batch was not written", applied: .no)
    }
  }

  /// Notifies the shard's owner and the log that the shard was deleted. Any thread may call it.
  func remove(_ shard: Shard) {
    shard.publishRemoved()
    meters.activity.resized(shard)
    mailboxes.post(to: shard.executor) { end(shard) }
  }

  /// Performs the removal on the shard's executor, after it has been published.
  func end(_ shard: Shard) {
    let local = shard.local.value
    local.owner?.end(.gone)
    local.tail?.finish(gone: true)
    // This breaks the reference cycles with the shard.
    (local.owner, local.tail, local.sequences) = (nil, nil, nil)
    shard.keyClaims.reset()
    log.remove(shard.id)
  }
}

/// An owner that must stop before the stores are closed. Its methods run on its executor.
package protocol StoppableOwner: AnyObject {
  /// Rejects new work, but finishes the work in flight.
  func refuse()
  /// Whether all replies have been sent.
  var isSettled: Bool { get }
  /// Fails all remaining callers with a shutdown error.
  func stop()
}
