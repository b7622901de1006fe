// Compact references to the records of a lease or batch.

/// Identifies a record in the window of a delivery cursor.
struct RecordRef: Equatable {
  var cursorIndex: Int
  var offset: UInt64
}

/// Offset ranges that cover a set of records, in insertion order. A run may also cover records outside the set, so
/// callers must check each record's slot. The first run is stored inline, because most leases need only one.
struct RecordRuns {
  struct Run {
    var cursorIndex: UInt32
    var count: UInt32
    var first: UInt64

    fileprivate mutating func extend(to record: RecordRef) -> Bool {
      let (offset, end) = (record.offset, first + UInt64(count))
      guard cursorIndex == record.cursorIndex, offset >= end, offset - end < RecordRuns.gapMax,
        offset - first < UInt64(UInt32.max)
      else { return false }
      count = UInt32(offset - first + 1)
      return true
    }
  }

  /// A gap of this many offsets starts a new run.
  private static let gapMax: UInt64 = 8

  private var first = Run(cursorIndex: 0, count: 0, first: 0)
  private var others: [Run] = []

  var count: Int { first.count == 0 ? 0 : 1 + others.count }
  subscript(index: Int) -> Run { index == 0 ? first : others[index - 1] }

  mutating func add(_ record: RecordRef) {
    let run = Run(cursorIndex: UInt32(record.cursorIndex), count: 1, first: record.offset)
    if first.count == 0 {
      first = run
    } else if !(others.isEmpty
      ? first.extend(to: record) : others[others.count - 1].extend(to: record))
    {
      others.append(run)
    }
  }
}

/// Iterates over the records that a lease or batch holds, by cursor ID and offset. Each record is checked when it is
/// reached, so the caller may change records during the iteration.
struct MemberIterator {
  private let state: Slot.State
  private let holder: UInt32
  /// The common case of a single run needs no allocation.
  private var run = (cursorIndex: 0, offsets: UInt64(0)..<0)
  private var sorted: ArraySlice<RecordRef> = []

  init(_ runs: RecordRuns, in state: Slot.State, holder: UInt32, _ scheduler: inout RecordScheduler)
  {
    self.state = state
    self.holder = holder
    var members: [(cursor: CursorID, record: RecordRef)] = []
    for number in 0..<runs.count {
      let index = Int(runs[number].cursorIndex)
      run = (index, scheduler.cursors[index].offsets(of: runs[number]))
      if runs.count == 1 { return }
      while let record = next(&scheduler) { members.append((scheduler.cursors[index].id, record)) }
    }
    members.sort { ($0.cursor, $0.record.offset) < ($1.cursor, $1.record.offset) }
    // Runs may overlap, so a record can appear more than once.
    sorted.reserveCapacity(members.count)
    for member in members where member.record != sorted.last { sorted.append(member.record) }
  }

  mutating func next(_ scheduler: inout RecordScheduler) -> RecordRef? {
    while let record = run.offsets.popFirst().map({
      RecordRef(cursorIndex: run.cursorIndex, offset: $0)
    }) ?? sorted.popFirst() {
      scheduler.steps &+= 1
      if scheduler.cursors[record.cursorIndex].holds(record.offset),
        scheduler[record].isHeld(as: state, by: holder)
      {
        return record
      }
    }
    return nil
  }
}
