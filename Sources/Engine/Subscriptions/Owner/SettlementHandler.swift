// Applies the settle requests of consumers, and replies when their effects are durable.
import EngineCore

final class SettlementHandler {
  /// A request that is applied in several jobs, so that it does not block the executor.
  private final class LargeRequest {
    let settlement: Settlement
    let reply: SubscriptionReply<[SettleStatus]>
    var remainingParts: ArraySlice<(settlement: Settlement, statusIndex: Int)>
    var statuses: [SettleStatus]

    init(_ settlement: Settlement, reply: SubscriptionReply<[SettleStatus]>) {
      self.settlement = settlement
      self.reply = reply
      remainingParts = settlement.parts(of: SettlementHandler.partSize)[...]
      statuses = Array(repeating: .stale, count: settlement.count)
    }
  }

  /// The maximum number of operations that one job applies.
  static let partSize = 1000

  private unowned let owner: SubscriptionOwner
  private var largeRequests: [LargeRequest] = []

  init(_ owner: SubscriptionOwner) { self.owner = owner }

  /// Whether no request is partially applied.
  var isIdle: Bool { largeRequests.isEmpty }

  func settle(_ settlement: Settlement, reply: SubscriptionReply<[SettleStatus]>) {
    owner.whenActive(orFail: reply) { [self, owner] active in
      guard settlement.count > Self.partSize else {
        return finish(
          settlement, active.session.dispatcher.settle(settlement, now: owner.now), active, reply)
      }
      let request = LargeRequest(settlement, reply: reply)
      largeRequests.append(request)
      applyNextPart(of: request)
    }
  }

  private func applyNextPart(of request: LargeRequest) {
    // A request that is no longer listed was failed by `failAll`.
    guard largeRequests.contains(where: { $0 === request }), let active = owner.active else {
      return
    }
    // A seek makes the remaining parts stale.
    if !active.session.isSeeking, let (part, index) = request.remainingParts.popFirst() {
      let statuses = active.session.dispatcher.settle(part, now: owner.now)
      request.statuses.replaceSubrange(index..<(index + statuses.count), with: statuses)
      guard request.remainingParts.isEmpty else {
        let (owner, request) = (owner.confined, Confined(request, to: owner.executor))
        return owner.executor.execute { owner.value.settlements.applyNextPart(of: request.value) }
      }
    }
    largeRequests.removeAll { $0 === request }
    finish(request.settlement, request.statuses, active, request.reply)
  }

  private func finish(
    _ settlement: Settlement, _ statuses: [SettleStatus], _ active: ActiveSubscription,
    _ reply: SubscriptionReply<[SettleStatus]>
  ) {
    let acked = statuses.prefix(settlement.ack.count).count { $0 == .ok }
    owner.stats.acked += acked
    owner.stats.markChanged()
    owner.schedulePass()
    // A nak or an extension promises nothing permanent, so it need not wait for the journal.
    guard acked > 0 || statuses.suffix(settlement.term.count).contains(.ok) else {
      return reply(.success(statuses))
    }
    active.journal.afterCommit(send: statuses, to: reply)
  }

  /// Settles a whole delivery of a push consumer, and replies with one status.
  func settle(
    _ lease: LeaseID, _ verdict: DeliveryOutcome, reply: SubscriptionReply<[SettleStatus]>
  ) {
    owner.whenActive(orFail: reply) { [owner] active in
      let session = active.session
      let count = session.dispatcher.recordCount(ofLease: lease.serial)
      let isCurrent =
        lease.epoch == session.dispatcher.epoch
        && session.dispatcher.settleLease(lease.serial, verdict, now: owner.now)
      owner.schedulePass()
      guard isCurrent else { return reply(.success([.stale])) }
      if verdict == .delivered { owner.stats.acked += count }
      active.journal.afterCommit(send: [.ok], to: reply)
    }
  }

  /// Releases a lease that never reached its consumer.
  func giveBack(_ lease: LeaseID) {
    guard let session = owner.active?.session, !session.isSeeking,
      lease.epoch == session.dispatcher.epoch
    else { return }
    session.dispatcher.giveBack(lease.serial, now: owner.now)
    owner.schedulePass()
  }

  func failAll(_ error: SubscriptionError) {
    let failed = largeRequests
    largeRequests = []
    for request in failed { request.reply(.failure(error)) }
  }
}
