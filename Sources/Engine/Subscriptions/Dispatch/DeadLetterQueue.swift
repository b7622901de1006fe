// Records that were given up, on their way to the dead-letter stream: numbered, in order.
import Storage
import Wire

struct DeadLetterQueue {
  /// In the order of serials; those before `head` are appended.
  private var entries: [Undeliverable]
  private var head = 0
  private(set) var next: UInt64
  /// What is below was journaled.
  private var durableEnd: UInt64
  /// What is below was handed out.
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

  /// The letter, which stands in its stream.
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

  /// The track is no longer concerned about them.
  mutating func detach(_ cursor: CursorID, below offset: Offset) {
    for index in entries.indices[head...]
    where entries[index].cursor == cursor && entries[index].offset < offset {
      entries[index].cursor = nil
    }
  }

  /// Of the first letter with this serial or a higher one.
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
// What consumers say of the records that they were given.

/// One request's words on deliveries. Answers come in the order ack, nak, extend, term.
public struct Settlement: Sendable, Equatable {
  public struct Nak: Sendable, Equatable {
    public var id: AckID
    /// In place of the subscription's back-off.
    public var delay: Duration?
    public init(_ id: AckID, delay: Duration? = nil) {
      self.id = id
      self.delay = delay
    }
  }
  public struct Extension: Sendable, Equatable {
    public var id: AckID
    /// From now, in place of what was left.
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

  /// Done: never again.
  public var ack: [AckID]
  /// Not done: again, after `delay`.
  public var nak: [Nak]
  /// Still at it.
  public var extend: [Extension]
  /// Not to be done at all: to the dead letters at once.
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
  /// The same in parts of up to `countMax` words, in the order in which they take effect; and where each one's answers
  /// have their place.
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
  /// For ack and term only once what the request changed is durable.
  case ok
  /// That delivery is over: settled before, lost at its deadline, or of an owner that is no more.
  case stale
}

/// What became of one lease as a whole.
public enum UnitVerdict: Sendable, Equatable {
  case delivered
  /// Again as it is. One that does not count leaves delivery and failure numbers as if it had not been tried.
  case retry(after: Duration, countsAsFailure: Bool)
  /// No more tries: to the dead letters; a unit of several records is split first, and its records tried one by one.
  case exhausted(reason: String)
  /// From now on each record by itself, at once, its delivery and failure numbers those of the unit.
  case split
}
