// Tumbling, hopping and calendar windows.
import Wire

/// Each record is stored once, however many windows contain it, and is deleted when its last window closes.
///
/// Invariant: every stored record is in a window that ends after the time stored as `closedWindows`.
final class FixedWindows: TimeGrouping {
  private let grid: WindowGrid
  private var earliestOpen = EventTime.beforeAll
  private var watermark = EventTime.beforeAll
  private let tables: [TimedTable]
  private let state: StateFile

  init(grid: WindowGrid, tables: [TimedTable], state: StateFile) {
    self.grid = grid
    self.tables = tables
    self.state = state
  }

  func begin(at watermark: Int64) {
    self.watermark = watermark
    earliestOpen = grid.firstWindow(endingAfter: watermark).lowerBound
  }

  func isLate(_ row: RecordRow, time: Int64, in table: TimedTable) -> Bool { time < earliestOpen }

  func isPartlyLate(_ row: RecordRow, time: Int64, in table: TimedTable) -> Bool {
    let first = grid.firstWindow(endingAfter: time)
    return first.contains(time) && first.upperBound <= watermark
  }

  func add(_ row: RecordRow, time: Int64, to table: TimedTable) throws(SQLError) {
    try table.add(row, time: time)
  }

  func flush() {}

  func close(upTo watermark: Int64, with emitter: inout Emitter) throws(SQLError) -> Bool {
    let stored = try state.time(.closedWindows)
    var closed = stored
    var isComplete = true
    while let window = try nextWindow(after: closed), window.upperBound <= watermark {
      for table in tables { table.show(window) }
      isComplete = try emitter.emit(window: window)
      guard isComplete else { break }
      for table in tables { try table.delete(grid.lastUse(in: window)) }
      closed = window.upperBound
    }
    // Empty windows close too, so that a record whose later windows are open does not appear in them.
    if isComplete { closed = watermark }
    if closed != stored { try state.setTime(.closedWindows, to: closed) }
    return isComplete
  }

  func nextClose() throws(SQLError) -> Int64? {
    try nextWindow(after: state.time(.closedWindows))?.upperBound
  }

  /// Returns the first window that has records and ends after `closed`.
  private func nextWindow(after closed: Int64) throws(SQLError) -> Range<Int64>? {
    var first: Int64?
    for table in tables {
      if let time = try table.firstTime() { first = min(first ?? time, time) }
    }
    return first.map { grid.firstWindow(endingAfter: max($0, closed)) }
  }
}
