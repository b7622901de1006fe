// The gateway's counters: responses by route and status, append latency and live readers.
import NIOCore
import NIOPosix
import Synchronization
import Wire

/// The kinds of long-running responses. The raw values are labels of `millrace_live_readers`.
package enum LiveReaderKind: String, CaseIterable, Sendable {
  case sse, ndjson, poll, messages, pull, cluster, sql
}

/// The counters of one event loop. Only `/metrics` reads them from another thread, so the lock is rarely contended.
package final class LoopMetrics: Sendable {
  struct Counts {
    /// A table with one row per route and one column per entry of `statuses`. The last row counts unmatched requests.
    var responses: [Int]
    var appendLatency = LatencyHistogram()
    var recordsRead = 0
    var deadLetters = 0
    /// The records that were sent to all kinds of readers, and their encoded size.
    var served = (records: 0, bytes: 0)
    /// The number of open responses of each kind.
    var liveReaders = [LiveReaderKind: Int]()
  }

  /// All statuses that the gateway sends. The entry 0 counts any other status.
  static let statuses: [Int] =
    [0] + Set([200, 201, 202, 204, 304] + ErrorCode.allCases.map(\.row.status)).ordered()
  private static let columns: [UInt8] = {
    var columns = [UInt8](repeating: 0, count: 600)
    for (column, status) in statuses.enumerated() { columns[status] = UInt8(column) }
    return columns
  }()

  private let routeCount: Int
  private let counts: Mutex<Counts>

  init(routeCount: Int) {
    self.routeCount = routeCount
    counts = Mutex(
      Counts(responses: [Int](repeating: 0, count: (routeCount + 1) * Self.statuses.count)))
  }

  func count(route: Int?, status: Int) {
    let column = Int(Self.columns[min(status, Self.columns.count - 1)])
    let cell = (route ?? routeCount) * Self.statuses.count + column
    counts.withLock { $0.responses[cell] += 1 }
  }

  package func countAppend(elapsed duration: Duration) {
    counts.withLock { $0.appendLatency.record(duration) }
  }

  /// Counts both the responses and the latency of `count` successful appends.
  package func countAppends(_ count: Int, route: Int, elapsed duration: Duration) {
    guard count > 0 else { return }
    let cell = route * Self.statuses.count + Int(Self.columns[200])
    counts.withLock {
      $0.responses[cell] += count
      $0.appendLatency.record(duration, count: count)
    }
  }

  package func countDeadLetters(_ count: Int) { counts.withLock { $0.deadLetters += count } }

  package func countRead(records: Int) { counts.withLock { $0.recordsRead += records } }

  package func countServed(records: Int, bytes: Int) {
    counts.withLock { $0.served = ($0.served.records + records, $0.served.bytes + bytes) }
  }

  var served: (records: Int, bytes: Int) { counts.withLock { $0.served } }

  package func countLive(_ kind: LiveReaderKind, _ change: Int) {
    counts.withLock { $0.liveReaders[kind, default: 0] += change }
  }

  func read() -> Counts { counts.withLock { $0 } }
}

/// The counters of all event loops.
package final class GatewayMetrics: Sendable {
  private let routes: [Route]
  private let loops = Mutex<[LoopMetrics]>([])

  init(routes: [Route]) { self.routes = routes }

  func makeLoop() -> LoopMetrics {
    let loop = LoopMetrics(routeCount: routes.count)
    loops.withLock { $0.append(loop) }
    return loop
  }

  /// The records that were sent to readers since the server started, and their encoded size.
  package var served: (records: Int, bytes: Int) {
    loops.withLock { $0 }.map(\.served).reduce((0, 0)) { ($0.0 + $1.records, $0.1 + $1.bytes) }
  }

  /// Writes the gateway's counters and then `others`, in the Prometheus text format.
  package func write(_ others: [MetricSample], into buffer: inout ByteBuffer) {
    let all = loops.withLock { $0 }.map { $0.read() }
    buffer.writeString(
      "# HELP millrace_http_requests_total Responses by operation and status.\n# TYPE "
        + "millrace_http_requests_total counter\n")
    let width = LoopMetrics.statuses.count
    for route in 0...routes.count {
      let operation = route < routes.count ? routes[route].operation : "none"
      for column in 0..<width {
        let count = all.reduce(0) { $0 + $1.responses[route * width + column] }
        if count == 0 { continue }
        buffer.writeString(
          "millrace_http_requests_total{operation=\"\(operation)\","
            + "status=\"\(LoopMetrics.statuses[column])\"} \(count)\n")
      }
    }
    var appends = LatencyHistogram()
    for counts in all { appends.add(counts.appendLatency) }
    let ownSamples =
      [
        MetricSample(
          "millrace_append_duration_seconds",
          "Time from receiving a complete append request to acknowledging it as durable.",
          appends),
        MetricSample(
          "millrace_append_dead_letters_total", .counter,
          "Invalid records that appends stored in a dead-letter stream.",
          value: Double(all.reduce(0) { $0 + $1.deadLetters })),
        MetricSample(
          "millrace_records_read_total", .counter, "Records returned to readers.",
          value: Double(all.reduce(0) { $0 + $1.recordsRead })),
      ]
      + LiveReaderKind.allCases.map { kind in
        MetricSample(
          "millrace_live_readers", .gauge, "Open responses that are waiting for records, by form.",
          labels: [("form", kind.rawValue)],
          value: Double(all.reduce(0) { $0 + ($1.liveReaders[kind] ?? 0) }))
      }
    PrometheusText.write(ownSamples + others, into: &buffer)
  }
}
