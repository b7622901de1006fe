// The metrics of the queries and views that run on this node.
import EngineCore
import Wire

enum QueryMetrics {
  /// Each query has its own series. `--queries-max` bounds their number.
  static func samples(
    _ queries: [(query: ContinuousQuery, status: QueryStatus)], _ totals: QueryTotals.Values
  ) -> [MetricSample] {
    func counter(_ name: String, _ help: String, _ value: Int) -> MetricSample {
      MetricSample("millrace_query_\(name)_total", .counter, help, value: Double(value))
    }
    func gauges(_ name: String, _ help: String, _ value: (QueryStatus) -> Double?) -> [MetricSample]
    {
      queries.compactMap { query, status in
        value(status).map {
          MetricSample(
            "millrace_query_\(name)", .gauge, help,
            labels: [("kind", query.kind.rawValue), ("name", query.name)], value: $0)
        }
      }
    }
    var samples = QueryStatus.State.allCases.map { state in
      MetricSample(
        "millrace_queries", .gauge, "Continuous queries and views on this node, by state.",
        labels: [("state", state.rawValue)],
        value: Double(queries.count { $0.status.state == state }))
    }
    samples += RejectedRecord.Reason.allCases.map {
      MetricSample(
        "millrace_query_records_rejected_total", .counter,
        "Input records that queries and views rejected, by reason.", labels: [("reason", $0.name)],
        value: Double(totals.records.rejected(as: $0)))
    }
    samples += [
      counter(
        "records_in", "Input records that queries and views processed.", totals.records.recordsIn),
      counter(
        "records_out", "Output records of queries and changes of views.",
        totals.records.recordsOut),
      counter("steps", "Steps that queries and views committed.", totals.steps),
      counter("retries", "Temporary errors after which a query or view restarted.", totals.retries),
      counter(
        "state_rebuilds", "State files that were rebuilt from their journals.", totals.rebuilds),
      counter("journal_compactions", "Completed compactions of journals.", totals.sweeps),
    ]
    samples += gauges("failed", "1 if the query or view has failed.") {
      $0.state == .failed ? 1 : 0
    }
    samples += gauges(
      "rejected_ratio", "The share of the last 1,000 input records that were rejected."
    ) {
      $0.recentRejections.rejected / max($0.recentRejections.records, 1)
    }
    samples += gauges("lag_records", "Input records that have not been processed.") {
      $0.lag.map(Double.init)
    }
    samples += gauges(
      "awaits_refresh", "1 if a view with `refresh` has records that its rows do not include yet."
    ) {
      $0.planner.flatMap { $0.refresh.hasInterval ? ($0.refresh.isBehind ? 1 : 0) : nil }
    }
    samples += gauges("state_bytes", "Size of the state on disk.") { Double($0.size.bytes) }
    samples += gauges("watermark_seconds", "The watermark, in seconds since 1970.") {
      $0.watermark.map { Double($0.milliseconds) / 1000 }
    }
    return samples
  }
}
