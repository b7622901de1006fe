// How far an append is, on terminals: share, records, rate and the time that is left.
import Glibc
import Wire

final class Progress {
  private static let interval = Duration.milliseconds(200)

  private let terminal = Terminal.error
  private let bytesTotal: Int?
  private let began = Clock.now
  private var drawn = Duration.zero
  private var isShown = false
  /// The last seconds, for a rate that follows what happens.
  private var samples: [(time: Duration, records: Int, bytes: Int)] = []

  /// - Parameter bytesTotal: nil if nobody knows how much will come.
  init(bytesTotal: Int?) { self.bytesTotal = bytesTotal }

  func show(records: Int, bytes: Int, before: Int) {
    let now = Clock.now
    guard terminal.isTerminal, now - drawn >= Self.interval else { return }
    drawn = now
    samples.append((now, records, bytes))
    samples.removeAll { now - $0.time > .seconds(10) }
    guard let first = samples.first, now - first.time >= .milliseconds(400) else { return }
    let seconds = Double((now - first.time).milliseconds) / 1000
    let rate = Double(records - first.records) / seconds
    var parts = [Readable.count(before + records, "record"), "\(Readable.number(Int(rate)))/s"]
    if let bytesTotal, bytesTotal > 0 {
      parts.insert("\(min(100, bytes * 100 / bytesTotal)) %", at: 0)
      let speed = Double(bytes - first.bytes) / seconds
      if speed > 0 {
        let left = Double(max(0, bytesTotal - bytes)) / speed
        parts.append("\(Readable.time(.milliseconds(Int64(min(left, 1e9) * 1000)))) left")
      }
    }
    let text = parts.joined(separator: ", ").prefix(max(10, (terminal.width ?? 80) - 1))
    terminal.write("\r\u{1b}[K\(text)")
    isShown = true
  }

  /// Makes room for something else.
  func clear() {
    guard isShown else { return }
    terminal.write("\r\u{1b}[K")
    isShown = false
  }

  var elapsed: Duration { Clock.now - began }
}
