// One node's throughput and storage over the last hour, and the merging of several nodes' histories.
import DequeModule
import Wire

/// The totals of one interval.
struct HistoryPoint: Sendable, Equatable {
  var appendedRecords = 0
  var appendedBytes = 0
  var readRecords = 0
  var readBytes = 0
  var storedBytes = 0
  var freeBytes: Int?
  var isComplete = true

  mutating func add(_ other: HistoryPoint) {
    appendedRecords += other.appendedRecords
    appendedBytes += other.appendedBytes
    readRecords += other.readRecords
    readBytes += other.readBytes
    storedBytes += other.storedBytes
    // The nodes of a cluster share the same storage.
    freeBytes = [freeBytes, other.freeBytes].compactMap { $0 }.min()
    isComplete = isComplete && other.isComplete
  }
}

struct NodeHistory: Sendable {
  static let interval = RecentAppends.interval
  static let pointsMax = 360

  /// One point per interval, oldest first.
  private var points: Deque<HistoryPoint> = []
  /// The monotonic time of the last point.
  private var lastAt = Duration.zero
  private var lastRead = (records: 0, bytes: 0)

  /// `readRecords` and `readBytes` are totals since the server started.
  mutating func add(
    _ activity: ActivitySample, readRecords: Int, readBytes: Int, freeBytes: Int?, at now: Duration
  ) {
    // The sample of a stalled process is spread over the intervals that it covers.
    let count = activity.intervals
    let point = HistoryPoint(
      appendedRecords: activity.records / count, appendedBytes: activity.bytes / count,
      readRecords: max(0, readRecords - lastRead.records) / count,
      readBytes: max(0, readBytes - lastRead.bytes) / count, storedBytes: activity.storedBytes,
      freeBytes: freeBytes, isComplete: activity.isComplete)
    points.append(contentsOf: repeatElement(point, count: min(count, Self.pointsMax)))
    points.removeFirst(max(0, points.count - Self.pointsMax))
    (lastAt, lastRead) = (now, (readRecords, readBytes))
  }

  /// The time until the free space is used up at its recent rate of decline. Nil unless it has declined in each third
  /// of a history of at least 15 minutes, so that one burst does not count as a trend.
  var timeUntilFull: Duration? {
    guard points.count >= 90 else { return nil }
    let free = (0...3).compactMap { points[(points.count - 1) * $0 / 3].freeBytes }
    let declines = zip(free, free.dropFirst()).map { $0 - $1 }
    guard free.count == 4, let slowest = declines.min(), slowest > 0 else { return nil }
    let seconds = Double(free[3]) / Double(slowest) * (Self.interval * points.count / .seconds(3))
    return .seconds(min(seconds, 1e9))
  }

  /// The last `count` points and the age of the last one. An age does not depend on the nodes' clocks agreeing.
  func answer(count: Int, now: Duration) -> JSONValue {
    let rows = points.suffix(max(0, count)).map { point -> JSONValue in
      [
        .int(point.appendedRecords), .int(point.appendedBytes), .int(point.readRecords),
        .int(point.readBytes), .int(point.storedBytes), point.freeBytes.map(JSONValue.int) ?? .null,
        .bool(point.isComplete),
      ]
    }
    return ["age_ms": .integer((now - lastAt).milliseconds), "points": .array(rows)]
  }
}

/// The sum of the histories of all nodes.
struct MergedHistory {
  private var nodeCount = 0
  /// By the number of the interval since the Unix epoch.
  private var sums: [Int64: (point: HistoryPoint, nodes: Int)] = [:]
  /// The last interval of each node that has one.
  private var ends: [Int64] = []

  /// Adds the result of `NodeHistory.answer`, which was requested at `now`.
  mutating func add(_ answer: JSONValue, now: Timestamp) {
    nodeCount += 1
    guard let age = answer["age_ms"]?.asInteger, let rows = answer["points"]?.asArray, !rows.isEmpty
    else { return }
    let interval = NodeHistory.interval.milliseconds
    let end = (now.milliseconds - age + interval / 2) / interval
    ends.append(end)
    for (back, row) in rows.reversed().enumerated() {
      func number(_ index: Int) -> Int? { row[index]?.asInteger.map { max(0, Int($0)) } }
      var sum = sums[end - Int64(back)] ?? (HistoryPoint(), 0)
      sum.point.add(
        HistoryPoint(
          appendedRecords: number(0) ?? 0, appendedBytes: number(1) ?? 0,
          readRecords: number(2) ?? 0, readBytes: number(3) ?? 0, storedBytes: number(4) ?? 0,
          freeBytes: number(5), isComplete: row[6] == true))
      sums[end - Int64(back)] = (sum.point, sum.nodes + 1)
    }
  }

  /// Returns the last `count` points, oldest first.
  /// - Parameter lostUntil: The time until which a node that did not answer may have served requests.
  func points(count: Int, lostUntil: Timestamp?) -> [(time: Timestamp, point: HistoryPoint)] {
    guard let earliest = ends.min(), let latest = ends.max() else { return [] }
    // Omit the newest interval while some node has yet to sample it.
    let end = max(earliest, latest - 1)
    return ((end - Int64(count) + 1)...end).compactMap { number in
      guard var sum = sums[number] else { return nil }
      let time = Timestamp(milliseconds: number * NodeHistory.interval.milliseconds)
      if sum.nodes < nodeCount || lostUntil.map({ time - $0 < NodeHistory.interval }) == true {
        sum.point.isComplete = false
      }
      return (time, sum.point)
    }
  }
}
