// The part of a stream that a pass needs, derived from the conditions on metadata.
import CSQLite
import Wire

struct ScanBounds: Equatable {
  /// Inclusive. It is empty if `lower > upper`.
  struct Interval: Equatable {
    var lower = Int64.min
    var upper = Int64.max

    func covers(_ other: Interval) -> Bool { lower <= other.lower && other.upper <= upper }

    /// Keeps the ends that `other` has too.
    func widened(for other: Interval) -> Interval {
      Interval(
        lower: lower == other.lower ? lower : .min, upper: upper == other.upper ? upper : .max)
    }
  }

  private var shards = Interval()
  private var offsets = Interval()
  private var times = Interval()
  private var key: [UInt8]?
  /// Whether a comparison with NULL excludes every record.
  private var isImpossible = false

  init(_ constraints: [ScanPlan.Constraint], arguments: [OpaquePointer?], usesKey: Bool) {
    for (constraint, argument) in zip(constraints, arguments) {
      if constraint.comparison != .list, sqlite3_value_type(argument) == SQLITE_NULL {
        isImpossible = true
        return
      }
      switch TableColumns.Metadata(rawValue: constraint.column) {
      case .shard: Self.narrow(&shards, by: constraint.comparison, argument)
      case .offset: Self.narrow(&offsets, by: constraint.comparison, argument)
      case .time: Self.narrow(&times, by: constraint.comparison, argument)
      case .key where usesKey: if case .text(let bytes) = SQLValue(argument) { key = Array(bytes) }
      default: break
      }
    }
  }

  var isEmpty: Bool {
    isImpossible || shards.lower > shards.upper || offsets.lower > offsets.upper
      || times.lower > times.upper
  }

  func covers(_ other: ScanBounds) -> Bool {
    shards.covers(other.shards) && offsets.covers(other.offsets) && times.covers(other.times)
      && (key == nil || key == other.key)
  }

  /// Drops each bound that differs in `other`. Repeated widening reaches the whole stream in at most seven steps.
  func widened(for other: ScanBounds) -> ScanBounds {
    var bounds = self
    bounds.shards = shards.widened(for: other.shards)
    bounds.offsets = offsets.widened(for: other.offsets)
    bounds.times = times.widened(for: other.times)
    if key != other.key { bounds.key = nil }
    return bounds
  }

  /// The bounds must not be empty.
  func tableScan(id: Int, stream: String) -> TableScan {
    var scan = TableScan(id: id, stream: stream)
    scan.shards = shards.lower...shards.upper
    scan.offsets = offsets.lower...offsets.upper
    scan.timesMilliseconds = times.lower...times.upper
    scan.key = key
    return scan
  }

  private static func narrow(
    _ interval: inout Interval, by comparison: ScanPlan.Constraint.Comparison,
    _ argument: OpaquePointer?
  ) {
    let allowed = comparison == .list ? hull(ofList: argument) : hull(of: argument)
    if comparison != .atMost { interval.lower = max(interval.lower, allowed.lower) }
    if comparison != .atLeast { interval.upper = min(interval.upper, allowed.upper) }
  }

  /// Returns the integers around a number, and every integer for a value that SQLite might still convert.
  private static func hull(of value: OpaquePointer?) -> Interval {
    switch SQLValue(value) {
    case .integer(let number): Interval(lower: number, upper: number)
    case .real(let number) where abs(number) < 9e18:
      Interval(lower: Int64(number.rounded(.down)), upper: Int64(number.rounded(.up)))
    default: Interval()
    }
  }

  private static func hull(ofList list: OpaquePointer?) -> Interval {
    var interval = Interval(lower: .max, upper: .min)
    var item: OpaquePointer?
    var status = sqlite3_vtab_in_first(list, &item)
    while status == SQLITE_OK, item != nil {
      let around = hull(of: item)
      interval = Interval(
        lower: min(interval.lower, around.lower), upper: max(interval.upper, around.upper))
      status = sqlite3_vtab_in_next(list, &item)
    }
    return status == SQLITE_DONE ? interval : Interval()
  }
}
