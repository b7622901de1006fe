// The bounds of tumbling, hopping and calendar windows, and of the panes that windows consist of.
import Wire

struct WindowGrid {
  private enum Kind {
    case fixed(size: Int64, every: Int64, pane: Int64)
    /// No window is shorter than half of `length`.
    case calendar(CalendarUnit, TimeZone, length: Int64)
  }

  private let kind: Kind

  /// The panes of sessions are as long as the gap, so that all records of a pane belong to one session.
  init(_ window: ContinuousDefinition.Window) throws(SQLError) {
    switch window {
    case .fixed(let size, let every):
      var (pane, rest) = (size, every)
      while rest > 0 { (pane, rest) = (rest, pane % rest) }
      kind = .fixed(size: size, every: every, pane: pane)
    case .session(let gap, _): kind = .fixed(size: gap, every: gap, pane: gap)
    case .calendar(let size, let name):
      guard let zone = TimeZone.named(name) else {
        throw SQLError(.invalid, TimeZone.explainUnknown(name))
      }
      let unit = CalendarUnit(size)
      let days: Int64 =
        switch unit {
        case .milliseconds(let size) where size % CalendarUnit.day == 0: size / CalendarUnit.day
        case .weeks(let count): 7 * count
        case .months(let count): 30 * count
        default: 0
        }
      guard let unit, (1...3650).contains(days) else {
        throw SQLError(
          .invalid,
          "`window.size` is \(size), but a calendar window lasts whole days, weeks or months up "
            + "to ten years, such as 1d, 1w or 3mo.")
      }
      kind = .calendar(unit, zone, length: days * CalendarUnit.day)
    }
  }

  func firstWindow(endingAfter time: Int64) -> Range<Int64> {
    switch kind {
    case .fixed(let size, let every, _):
      let start = ((time - size).flooredQuotient(every) + 1) * every
      return start..<start + size
    case .calendar(let unit, let zone, let length):
      guard TimeFunctions.printableTimes.contains(time) else { return time..<time + 1 }
      let start = min(time, unit.start(containing: time, in: zone))
      var probe = time
      while unit.start(containing: probe, in: zone) <= time { probe += length / 2 }
      return start..<unit.start(containing: probe, in: zone)
    }
  }

  /// The times of a window that no later window contains.
  func lastUse(in window: Range<Int64>) -> Range<Int64> {
    guard case .fixed(_, let every, _) = kind else { return window }
    return window.lowerBound..<window.lowerBound + every
  }

  func startOfPane(containing time: Int64) -> Int64 {
    switch kind {
    case .fixed(_, _, let pane): time.flooredQuotient(pane) * pane
    case .calendar(let unit, let zone, _): min(time, unit.start(containing: time, in: zone))
    }
  }
}
