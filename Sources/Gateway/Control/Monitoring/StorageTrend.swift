// The free space and the sizes of the largest streams over the last days, from which a full disk is forecast.
import DequeModule
import Wire

struct StorageTrend: Sendable {
  static let interval = Duration.seconds(600)
  static let streamsMax = 50
  private static let spanMin = Duration.seconds(3 * 3600)
  private static let spanMax = Duration.seconds(3 * 86_400)
  /// How much space a byte of a stream can need, with replicas and indexes. A larger decline has another cause.
  private static let overheadMax = 6

  private struct Sample {
    var time: Duration
    var freeBytes: Int
    var sizes: [String: Int]

    var totalBytes: Int { sizes.values.reduce(0, +) }
  }

  /// Oldest first.
  private var samples: Deque<Sample> = []

  /// - Parameter now: The monotonic time.
  func isDue(at now: Duration) -> Bool {
    samples.last.map { now - $0.time >= Self.interval } ?? true
  }

  /// - Parameter sizes: The bytes of the `streamsMax` largest streams.
  mutating func add(freeBytes: Int, sizes: [String: Int], at now: Duration) {
    guard isDue(at: now) else { return }
    samples.append(Sample(time: now, freeBytes: freeBytes, sizes: sizes))
    while now - samples[0].time > Self.spanMax, samples.count > 4 { samples.removeFirst() }
  }

  /// The time until the streams have used up the free space. Nil unless they have grown in each third of the history,
  /// so that one import does not count as a trend.
  var timeUntilFull: Duration? {
    guard samples.count >= 4, let last = samples.last, last.time - samples[0].time >= Self.spanMin
    else { return nil }
    let points = (0...3).map { samples[(samples.count - 1) * $0 / 3] }
    let rates = zip(points, points.dropFirst()).map { before, after in
      let growth = Self.overheadMax * (after.totalBytes - before.totalBytes)
      return Double(min(before.freeBytes - after.freeBytes, growth))
        / ((after.time - before.time) / .seconds(1))
    }
    guard let slowest = rates.min(), slowest > 0 else { return nil }
    return .seconds(min(Double(last.freeBytes) / slowest, 1e9))
  }

  /// The three streams that have grown most, in that order.
  var growingStreams: [(name: String, bytes: Int)] {
    guard let first = samples.first, let last = samples.last else { return [] }
    // A stream that was not among the largest was at most as large as the smallest of them.
    let unlisted = first.sizes.count < Self.streamsMax ? 0 : first.sizes.values.min() ?? 0
    let growth = last.sizes.map { (name: $0, bytes: $1 - (first.sizes[$0] ?? unlisted)) }
    let least = (growth.map(\.bytes).max() ?? 0) / 100
    return Array(
      growth.filter { $0.bytes > max(0, least) }.sorted {
        ($1.bytes, $0.name) < ($0.bytes, $1.name)
      }.prefix(3))
  }
}
