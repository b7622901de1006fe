// The requests with which consumers settle the records that they received.
import Wire

/// The operations of one settle request. Their statuses are returned in the order ack, nak, extend, term.
package struct Settlement: Sendable, Equatable {
  package struct Nak: Sendable, Equatable {
    package var id: AckID
    /// Overrides the subscription's backoff.
    package var delay: Duration?
    /// Becomes part of the dead letter's reason if this failure is the last one. It is not stored otherwise.
    package var reason: String
    package init(_ id: AckID, delay: Duration? = nil, reason: String = "") {
      self.id = id
      self.delay = delay
      self.reason = reason
    }
  }
  package struct Extension: Sendable, Equatable {
    package var id: AckID
    /// The new deadline, measured from now. It replaces the remaining time.
    package var by: Duration
    package init(_ id: AckID, by: Duration) {
      self.id = id
      self.by = by
    }
  }
  package struct Term: Sendable, Equatable {
    package var id: AckID
    package var reason: String
    package init(_ id: AckID, reason: String) {
      self.id = id
      self.reason = reason
    }
  }

  /// Records that were processed and must not be redelivered.
  package var ack: [AckID]
  /// Records that failed and must be redelivered after a delay.
  package var nak: [Nak]
  /// Records that the consumer needs more time for.
  package var extend: [Extension]
  /// Records that must be dead-lettered without further retries.
  package var term: [Term]

  package init(ack: [AckID] = [], nak: [Nak] = [], extend: [Extension] = [], term: [Term] = []) {
    self.ack = ack
    self.nak = nak
    self.extend = extend
    self.term = term
  }

  package var count: Int { ack.count + nak.count + extend.count + term.count }
}

extension Settlement {
  /// Splits the request into parts of at most `countMax` operations, in the order in which they take effect.
  /// `statusIndex` is the index of a part's first status in the response.
  func parts(of countMax: Int) -> [(settlement: Settlement, statusIndex: Int)] {
    func split<Item>(
      _ items: [Item], at statusIndex: Int, _ settlement: ([Item]) -> Settlement
    ) -> [(settlement: Settlement, statusIndex: Int)] {
      stride(from: 0, to: items.count, by: countMax).map { start in
        (settlement(Array(items[start...].prefix(countMax))), statusIndex + start)
      }
    }
    let (naks, extensions) = (ack.count, ack.count + nak.count)
    return split(ack, at: 0) { Settlement(ack: $0) }
      + split(term, at: extensions + extend.count) { Settlement(term: $0) }
      + split(extend, at: extensions) { Settlement(extend: $0) }
      + split(nak, at: naks) { Settlement(nak: $0) }
  }
}

package enum SettleStatus: String, Sendable {
  /// The operation was applied. For ack and term, this status is returned only after the change is durable.
  case ok
  /// The delivery is no longer current: it was already settled, its deadline passed, or an earlier owner made it.
  case stale
}

/// The outcome of a whole delivery, such as one webhook request. A unit is a batch of records that is retried as one.
package enum DeliveryOutcome: Sendable, Equatable {
  case delivered
  /// Redelivers the same records. If the attempt does not count as a failure, it does not count as a delivery either.
  case retry(after: Duration, countsAsFailure: Bool)
  /// Dead-letters the records. A batch of several records is split instead, and its records are retried individually.
  case exhausted(reason: String)
  /// Redelivers each record individually and immediately. The records inherit the batch's delivery and failure counts.
  case split
}
