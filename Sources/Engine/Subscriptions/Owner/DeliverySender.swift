// Sends finished deliveries to their consumers, after checking that the lease and this node's ownership still hold.
import EngineCore

final class DeliverySender {
  private unowned let owner: SubscriptionOwner
  /// Deliveries that wait for confirmation that no other node owns the subscription. Another owner could already
  /// have delivered and settled their records.
  private var unconfirmed: [PendingDelivery] = []

  init(_ owner: SubscriptionOwner) { self.owner = owner }

  func sendIfReady(_ delivery: PendingDelivery) {
    guard delivery.isComplete, delivery.isDurable else { return }
    guard let engine = owner.engine, owner.services.cluster != nil else { return send(delivery) }
    unconfirmed.append(delivery)
    guard unconfirmed.count == 1 else { return }
    engine.owner(of: owner.subscription.journal).whenExclusive { [owner] in
      owner.sender.ownershipChecked($0)
    }
  }

  private func ownershipChecked(_ error: AppendError?) {
    guard owner.active != nil else { return }
    guard let error else { return takeUnconfirmed().forEach(send) }
    // The check may have failed synchronously, while the caller is still using the dispatcher.
    owner.executor.execute { [owner = owner.confined] in
      let owner = owner.value
      guard owner.active != nil else { return }
      if case .fenced = error { return owner.moveAway() }
      owner.backOff(after: SubscriptionError(error, of: owner.subscription))
    }
  }

  private func takeUnconfirmed() -> [PendingDelivery] {
    defer { unconfirmed = [] }
    return unconfirmed
  }

  private func send(_ pending: PendingDelivery) {
    let (session, lease) = (pending.session, pending.lease)
    // If the lease ended in the meantime, other consumers may already hold or have settled its records.
    guard session.isOpen, session.dispatcher.recordCount(ofLease: lease.serial) > 0 else {
      return abandon(pending)
    }
    guard pending.isCurrent else {
      session.dispatcher.giveBack(lease.serial, now: owner.now)
      owner.schedulePass()
      return abandon(pending)
    }
    pending.removeTrimmed()
    guard !pending.pieces.isEmpty else { return abandon(pending) }
    let delivery = Delivery(
      lease: LeaseID(serial: lease.serial, epoch: session.dispatcher.epoch), pieces: pending.pieces,
      recordCount: pending.pieces.reduce(0) { $0 + $1.picks.count },
      deadline: lease.deadline.map { owner.now.wallTime(of: $0) }, isUnit: lease.batch != nil)
    owner.services.meters.count(delivery)
    owner.consumers.deliver(delivery, to: pending.recipient)
  }

  /// Discards a delivery and lets its recipient wait for another one.
  func abandon(_ delivery: PendingDelivery) { owner.consumers.requeue(delivery.recipient) }

  func abandonUnconfirmed() { takeUnconfirmed().forEach(abandon) }
}
