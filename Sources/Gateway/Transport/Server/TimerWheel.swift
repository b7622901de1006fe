// A timer wheel for connection timeouts.

/// Coarse timers for many connections. Setting one costs an array append, and needs no event-loop timer.
///
/// A deadline beyond the wheel's horizon fires at the horizon, and its owner must then set it again. Entries cannot be
/// cancelled, so the owner must recognize stale ones.
struct TimerWheel<Entry> {
  private var slots: [[Entry]]
  /// The current tick.
  private(set) var now: UInt64 = 0

  /// - Parameter slots: the horizon in ticks, which must be a power of two.
  init(slots count: Int) {
    precondition(count > 1 && count & (count - 1) == 0, "\(count) slots is not a power of two")
    slots = Array(repeating: [], count: count)
  }

  /// Schedules `entry` for `tick`, but no earlier than the next tick. Returns the tick at which it will fire.
  @discardableResult
  mutating func add(_ entry: Entry, at tick: UInt64) -> UInt64 {
    let due = min(max(tick, now + 1), now + UInt64(slots.count) - 1)
    slots[Int(due) & (slots.count - 1)].append(entry)
    return due
  }

  /// Advances by one tick and returns the entries that are due.
  mutating func advance() -> [Entry] {
    now += 1
    let slot = Int(now) & (slots.count - 1)
    let due = slots[slot]
    slots[slot] = []
    return due
  }
}
