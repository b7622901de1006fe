// Tumbling and hopping windows.
import Wire

/// Each record is stored once, however many windows contain it, and is deleted when its last window closes.
///
/// Invariant: every stored record is in a window that ends after the time stored as `closedWindows`.
final class FixedWindows: TimeGrouping {
  private let size: Int64
  private let every: Int64
  private let tables: [TimedTable]
  private let state: StateFile

  init(size: Int64, every: Int64, tables: [TimedTable], state: StateFile) {
    self.size = size
    self.every = every
    self.tables = tables
    self.state = state
  }

  func earliestTime(at watermark: Int64) -> Int64 { firstWindow(endingAfter: watermark).lowerBound }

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
      for table in tables { try table.delete(window.lowerBound..<window.lowerBound + every) }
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
    return first.map { firstWindow(endingAfter: max($0, closed)) }
  }

  private func firstWindow(endingAfter time: Int64) -> Range<Int64> {
    let remainder = (time - size) % every
    let start = time - size - (remainder < 0 ? remainder + every : remainder) + every
    return start..<start + size
  }
}
