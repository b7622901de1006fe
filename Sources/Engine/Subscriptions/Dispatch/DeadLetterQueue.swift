// The queue of undeliverable records that are waiting to be appended to the dead-letter stream.
import Storage
import Wire

struct DeadLetterQueue {
  /// The waiting records, sorted by serial.
  private var entries: [Undeliverable]
  private var head = 0
  private(set) var next: UInt64
  /// All serials below this one have been journaled.
  private var durableEnd: UInt64
  /// All serials below this one have been passed to the dead-letter writer.
  private var takenEnd: UInt64 = 0

  init(_ entries: [Undeliverable] = [], next: UInt64 = 0) {
    self.entries = entries
    self.next = next
    durableEnd = next
  }

  var count: Int { entries.count - head }
  var waiting: ArraySlice<Undeliverable> { entries[head...] }

  mutating func markUndeliverable(
    _ cursor: CursorID, shardIndex: Int, offset: Offset, deliveries: Int, reason: String,
    at: Timestamp
  ) -> Undeliverable {
    let entry = Undeliverable(
      serial: next, cursor: cursor, shardIndex: shardIndex, offset: offset, deliveries: deliveries,
      reason: reason, at: at)
    entries.append(entry)
    next += 1
    return entry
  }

  mutating func durable(_ serial: UInt64) { durableEnd = max(durableEnd, serial + 1) }

  mutating func handOut(max countMax: Int) -> [Undeliverable] {
    let start = index(of: takenEnd)
    let end = min(index(of: durableEnd), start + countMax)
    guard start < end else { return [] }
    takenEnd = entries[end - 1].serial + 1
    return Array(entries[start..<end])
  }

  mutating func failed() { takenEnd = 0 }

  /// Removes and returns a record that was appended to the dead-letter stream.
  mutating func appended(_ serial: UInt64) -> Undeliverable {
    let index = index(of: serial)
    precondition(
      index < entries.count && entries[index].serial == serial && serial < durableEnd,
      "\(serial) is not to be appended")
    let entry = entries[index]
    if index == head {
      head += 1
      if head > 64, head * 2 > entries.count {
        entries.removeFirst(head)
        head = 0
      }
    } else {
      entries.remove(at: index)
    }
    return entry
  }

  /// Detaches the cursor's records below `offset`, so that appending them no longer affects the cursor.
  mutating func detach(_ cursor: CursorID, below offset: Offset) {
    for index in entries.indices[head...]
    where entries[index].cursor == cursor && entries[index].offset < offset {
      entries[index].cursor = nil
    }
  }

  /// Returns the index of the first entry whose serial is at least `serial`.
  private func index(of serial: UInt64) -> Int {
    var low = head
    var high = entries.count
    while low < high {
      let middle = (low + high) / 2
      if entries[middle].serial >= serial { high = middle } else { low = middle + 1 }
    }
    return low
  }
}

// MARK: - Settlement
//
// The requests with which consumers settle the records that they received.

/// The operations of one settle request. Their statuses are returned in the order ack, nak, extend, term.
public struct Settlement: Sendable, Equatable {
  public struct Nak: Sendable, Equatable {
    public var id: AckID
    /// Overrides the subscription's backoff.
    public var delay: Duration?
    public init(_ id: AckID, delay: Duration? = nil) {
      self.id = id
      self.delay = delay
    }
  }
  public struct Extension: Sendable, Equatable {
    public var id: AckID
    /// The new deadline, measured from now. It replaces the remaining time.
    public var by: Duration
    public init(_ id: AckID, by: Duration) {
      self.id = id
      self.by = by
    }
  }
  public struct Term: Sendable, Equatable {
    public var id: AckID
    public var reason: String
    public init(_ id: AckID, reason: String) {
      self.id = id
      self.reason = reason
    }
  }

  /// Records that were processed and must not be redelivered.
  public var ack: [AckID]
  /// Records that failed and must be redelivered after a delay.
  public var nak: [Nak]
  /// Records that the consumer needs more time for.
  public var extend: [Extension]
  /// Records that must be dead-lettered without further retries.
  public var term: [Term]

  public init(
    ack: [AckID] = [], nak: [Nak] = [], extend: [Extension] = [], term: [Term] = []
  ) {
    self.ack = ack
    self.nak = nak
    self.extend = extend
    self.term = term
  }

  public var count: Int { ack.count + nak.count + extend.count + term.count }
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

public enum SettleStatus: String, Sendable {
  /// The operation was applied. For ack and term, this status is returned only after the change is durable.
  case ok
  /// The delivery is no longer current: it was already settled, its deadline passed, or an earlier owner made it.
  case stale
}

/// The outcome of a whole delivery, such as one webhook request. A unit is a batch of records that is retried as one.
public enum UnitVerdict: Sendable, Equatable {
  case delivered
  /// Redelivers the same records. If the attempt does not count as a failure, it does not count as a delivery either.
  case retry(after: Duration, countsAsFailure: Bool)
  /// Dead-letters the records. A batch of several records is split instead, and its records are retried individually.
  case exhausted(reason: String)
  /// Redelivers each record individually and immediately. The records inherit the batch's delivery and failure counts.
  case split
}
