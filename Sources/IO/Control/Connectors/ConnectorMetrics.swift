// Defines the status of a connector and the metrics of all connectors.
import Engine
import Synchronization
import Wire

/// The counters of one connector since the server started.
package struct ConnectorCounters: Sendable, Equatable {
  package var records = 0
  package var bytes = 0
  /// Lines that were not protocol messages.
  package var badLines = 0
  /// Records from a source that were malformed or belonged to a stream that was not requested, and records for
  /// which a sink's filter raised an error.
  package var ignoredRecords = 0
  /// Records that did not match a sink's filter.
  package var filteredRecords = 0
  /// Records from a source that were invalid JSON and were repaired.
  package var repairedRecords = 0
  /// When the connector's position last became durable.
  package var checkpointAt: Timestamp?
  package init() {}
}

/// The current status of a connector.
package struct ConnectorView: Sendable {
  /// One of created, checking, running, backoff, paused, completed or failed.
  package var state: String
  package var nextRunAt: Timestamp?
  /// The number of runs that were started after a failure.
  package var restarts: Int
  package var lastFailure: (failure: ConnectorFailure, at: Timestamp)?
  package var counters: ConnectorCounters
  /// The number of records that a sink's destination has not confirmed yet.
  package var lag: Int?
  /// Whether a crash can duplicate records.
  package var isAtLeastOnce: Bool
  /// The delay between the runs of a continuous source, once its sync modes are known.
  package var pause: Duration?
  /// Whether a sink's stream is closed and the destination has confirmed all of its records.
  package var isAtClosedEnd = false
  /// The last checkpoint of a sink.
  package var sinkPosition: SinkPosition?
  /// The last error of a sink's filter on this node. It can quote a record.
  package var filterError: String?
  package var differences: [CopyDifference] = []
  /// Whether records are waiting, and the destination has stopped confirming any.
  package var isStalled = false
  /// The likely reason why a sink's filter has matched no record.
  package var filterWarning: String?
  /// The reason why a sink waits until its filter is changed.
  package var filterObstacle: String?
  /// Whether a sink's stream is written by a source that sends every row again after a reset.
  package var sourceResendsRows = false
}

/// The totals of all connectors, for `/metrics`.
final class ConnectorTotals: Sendable {
  private let recordsIn = Atomic<Int>(0)
  private let bytesIn = Atomic<Int>(0)
  private let recordsOut = Atomic<Int>(0)
  private let bytesOut = Atomic<Int>(0)
  private let failures = Atomic<Int>(0)
  let ignoredRecords = Atomic<Int>(0)
  let repairedRecords = Atomic<Int>(0)
  let filteredRecords = Atomic<Int>(0)

  func add(records: Int, bytes: Int, _ work: ConnectorSettings.Work) {
    switch work {
    case .source:
      recordsIn.wrappingAdd(records, ordering: .relaxed)
      bytesIn.wrappingAdd(bytes, ordering: .relaxed)
    case .sink:
      recordsOut.wrappingAdd(records, ordering: .relaxed)
      bytesOut.wrappingAdd(bytes, ordering: .relaxed)
    }
  }

  func countFailure() { failures.wrappingAdd(1, ordering: .relaxed) }

  func samples(connectors: Int) -> [MetricSample] {
    func value(_ counter: borrowing Atomic<Int>) -> Double {
      Double(counter.load(ordering: .relaxed))
    }
    return [
      MetricSample(
        "millrace_connectors", .gauge, "Number of connectors.", value: Double(connectors)),
      MetricSample(
        "millrace_connector_filtered_records_total", .counter,
        "Records skipped by the filters of sinks.", value: value(filteredRecords)),
      MetricSample(
        "millrace_connector_records_total", .counter, "Records transferred by connectors.",
        labels: [("direction", "in")], value: value(recordsIn)),
      MetricSample(
        "millrace_connector_records_total", .counter, "Records transferred by connectors.",
        labels: [("direction", "out")], value: value(recordsOut)),
      MetricSample(
        "millrace_connector_bytes_total", .counter, "Bytes of records transferred by connectors.",
        labels: [("direction", "in")], value: value(bytesIn)),
      MetricSample(
        "millrace_connector_bytes_total", .counter, "Bytes of records transferred by connectors.",
        labels: [("direction", "out")], value: value(bytesOut)),
      MetricSample(
        "millrace_connector_failures_total", .counter, "Failed connector runs.",
        value: value(failures)),
      MetricSample(
        "millrace_connector_ignored_records_total", .counter,
        "Records from sources that were malformed or belonged to a stream that was not requested, "
          + "and records for which the filter of a sink raised an error.",
        value: value(ignoredRecords)),
      MetricSample(
        "millrace_connector_repaired_records_total", .counter,
        "Records from sources that were invalid JSON and were repaired.",
        value: value(repairedRecords)),
    ]
  }
}
