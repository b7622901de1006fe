// Shows the progress of an append on a terminal: percentage, records, rate and remaining time.
import Wire

final class ProgressLine {
  private static let interval = Duration.milliseconds(200)

  private let line = StatusLine()
  private let totalBytes: Int?
  private var drawnAt = Duration.zero
  /// The totals of the last ten seconds, from which the current rate is calculated.
  private var samples: [(time: Duration, records: Int, bytes: Int)] = []

  /// - Parameter totalBytes: Nil if the size of the input is unknown.
  init(totalBytes: Int?) { self.totalBytes = totalBytes }

  /// - Parameter before: The number of records that interrupted runs appended.
  func show(records: Int, bytes: Int, before: Int) {
    let now = Clock.now
    guard Terminal.error.isTerminal, now - drawnAt >= Self.interval else { return }
    drawnAt = now
    samples.append((now, records, bytes))
    samples.removeAll { now - $0.time > .seconds(10) }
    guard let first = samples.first, now - first.time >= .milliseconds(400) else { return }
    let seconds = Double((now - first.time).milliseconds) / 1000
    let rate = Double(records - first.records) / seconds
    var parts = [Readable.count(before + records, "record"), "\(Readable.number(Int(rate)))/s"]
    if let totalBytes, totalBytes > 0 {
      parts.insert("\(min(100, bytes * 100 / totalBytes)) %", at: 0)
      let speed = Double(bytes - first.bytes) / seconds
      if speed > 0 {
        let left = Double(max(0, totalBytes - bytes)) / speed
        parts.append("\(Readable.time(.milliseconds(Int64(min(left, 1e9) * 1000)))) left")
      }
    }
    line.show(parts.joined(separator: ", "))
  }

  /// Erases the line, so that other output can be printed.
  func clear() { line.clear() }
}
