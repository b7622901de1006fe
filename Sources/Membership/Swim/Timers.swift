// The timers of the state machine: fixed slots for recurring tasks, and a heap for timeouts.
import HeapModule

/// A recurring task. Each has at most one deadline.
enum Alarm: Int, CaseIterable, Sendable {
  case period, gossip, contacts, recheckJoin, lifelines, heartbeatTimeout, sendHeartbeat, view,
    idConflict, leaving, snapshot
  case expiry
}

/// The timeout of one operation. It may fire after the operation has ended or was postponed, so its handler must check
/// the operation's state.
enum Timeout: Hashable, Sendable {
  case probe(UInt32)
  case relay(UInt32)
  case suspicion(MemberID)
  case stream(StreamID)
}

struct Timers: Sendable {
  private struct Entry: Comparable, Sendable {
    let at: Instant
    /// Breaks ties: entries with equal deadlines fire in insertion order.
    let order: UInt64
    let timeout: Timeout

    static func < (left: Entry, right: Entry) -> Bool {
      left.at != right.at ? left.at < right.at : left.order < right.order
    }
  }

  private var alarms = [Instant?](repeating: nil, count: Alarm.allCases.count)
  private var heap = Heap<Entry>()
  private var nextOrder: UInt64 = 0
  /// The current deadline of each timeout. A heap entry with a different deadline was superseded and is ignored. The
  /// minimum of the heap is never superseded.
  private var due: [Timeout: Instant] = [:]

  subscript(alarm: Alarm) -> Instant? {
    get { alarms[alarm.rawValue] }
    set { alarms[alarm.rawValue] = newValue }
  }

  /// Sets the alarm to `time` unless it is already due earlier.
  mutating func bringForward(_ alarm: Alarm, to time: Instant) {
    self[alarm] = min(self[alarm] ?? time, time)
  }

  /// Schedules a timeout unless it is already due at or before `time`. A handler that runs early schedules it again.
  mutating func add(_ timeout: Timeout, at time: Instant) {
    if let known = due[timeout], known <= time { return }
    due[timeout] = time
    heap.insert(Entry(at: time, order: nextOrder, timeout: timeout))
    nextOrder += 1
  }

  func isScheduled(_ timeout: Timeout) -> Bool { due[timeout] != nil }

  var earliest: Instant? {
    var earliest = heap.min?.at
    for alarm in alarms {
      guard let alarm else { continue }
      if earliest == nil || alarm < earliest! { earliest = alarm }
    }
    return earliest
  }

  /// Clears and returns the earliest alarm that is due.
  mutating func takeAlarm(at now: Instant) -> Alarm? {
    var first: (alarm: Int, at: Instant)?
    for index in alarms.indices {
      guard let at = alarms[index], at <= now, first == nil || at < first!.at else { continue }
      first = (index, at)
    }
    guard let first else { return nil }
    alarms[first.alarm] = nil
    return Alarm(rawValue: first.alarm)
  }

  mutating func takeTimeout(at now: Instant) -> Timeout? {
    guard let first = heap.min, first.at <= now else { return nil }
    dropFirst()
    return first.timeout
  }

  /// The earliest timeout. The caller drops it if its operation has ended, to avoid a needless wake-up.
  var first: Timeout? { heap.min?.timeout }
  mutating func dropFirst() {
    if let first = heap.popMin() { due[first.timeout] = nil }
    while let next = heap.min, due[next.timeout] != next.at { _ = heap.popMin() }
  }

  var count: Int { heap.count }

  /// Removes superseded entries and those for which `isStale` returns true.
  mutating func purge(where isStale: (Timeout) -> Bool) {
    let kept = heap.unordered.filter { due[$0.timeout] == $0.at && !isStale($0.timeout) }
    heap = Heap(kept)
    due = Dictionary(kept.map { ($0.timeout, $0.at) }) { first, _ in first }
  }
}
