// The dispatcher's pending backoffs and extended lease deadlines, ordered by due time.
import EngineCore
import HeapModule
import Wire

/// Timers cannot be cancelled. The receiver of a timer checks whether it still applies.
struct TimerQueue {
  enum Kind: UInt8 { case lease, record, keyQueue, batch }

  struct Timer: Comparable {
    /// The due time in nanoseconds on the monotonic clock.
    var due: Int64
    /// Orders timers with the same due time by their creation.
    var sequence: UInt64
    var kind: Kind
    /// The cursor of a record or key queue.
    var cursorIndex: UInt32
    /// The index of a lease or batch, the number of a key queue, or a record's offset.
    var target: UInt64

    /// The `target` of a timer that is not for a record.
    var index: UInt32 { UInt32(target) }

    static func < (left: Self, right: Self) -> Bool {
      (left.due, left.sequence) < (right.due, right.sequence)
    }
  }

  private var heap = Heap<Timer>()
  private var sequence: UInt64 = 0
  /// Whether the heap has grown enough that its storage should be released when it is empty.
  private var isLarge = false

  var first: Timer? { heap.min }
  var count: Int { heap.count }

  /// Returns a new sequence number. Lease deadlines outside this queue use it too, so that all timers have one order.
  mutating func nextSequence() -> UInt64 {
    defer { sequence += 1 }
    return sequence
  }

  mutating func add(
    _ kind: Kind, _ target: some UnsignedInteger, in cursorIndex: Int = 0, due: Int64
  ) {
    let sequence = nextSequence()
    add(
      Timer(
        due: due, sequence: sequence, kind: kind, cursorIndex: UInt32(cursorIndex),
        target: UInt64(target)))
  }

  mutating func add(_ timer: Timer) {
    heap.insert(timer)
    if heap.count > 64 { isLarge = true }
  }

  mutating func removeFirst() {
    heap.removeMin()
    if isLarge, heap.isEmpty { (heap, isLarge) = (Heap(), false) }
  }

  mutating func removeAll(where isStale: (Timer) -> Bool) {
    heap = Heap(heap.unordered.filter { !isStale($0) })
  }
}

extension Instants {
  /// The longest backoff is a week plus jitter. A longer wait was computed with a clock that has since been set back.
  private static let waitMillisecondsMax: Int64 = 9 * 86_400_000

  /// Converts a journaled time into a due time on the monotonic clock. Returns 0 if the time has passed.
  func due(at notBefore: Timestamp) -> Int64 {
    let (wait, overflow) = notBefore.milliseconds.subtractingReportingOverflow(wall.milliseconds)
    guard !overflow, wait > 0 else { return 0 }
    return due(after: min(wait, Self.waitMillisecondsMax) * 1_000_000)
  }

  func due(after nanoseconds: Int64) -> Int64 { monotonic.nanoseconds.later(by: nanoseconds) }

  func hasReached(_ due: Int64) -> Bool { due <= monotonic.nanoseconds }

  /// Converts a due time into a time for the journal, rounded up. Returns zero if the time has passed.
  func notBefore(_ due: Int64) -> Timestamp {
    let wait = due - monotonic.nanoseconds
    guard wait > 0 else { return Timestamp(milliseconds: 0) }
    return Timestamp(
      milliseconds: wall.milliseconds.later(by: wait / 1_000_000 + (wait % 1_000_000).signum()))
  }

  /// Converts a deadline on the monotonic clock into the time that clients see.
  func wallTime(of deadline: Duration) -> Timestamp {
    Timestamp(milliseconds: wall.milliseconds + (deadline - monotonic).milliseconds)
  }
}
