// Keeps a retry that was brought forward from using up one of its record's attempts.
import Engine
import Wire

/// Without this, a few unsuccessful repairs would dead-letter records days before the end of their schedule.
struct EarlyRetries {
  /// The monotonic time for which each retry was scheduled.
  private var scheduled: [RecordPosition: Duration] = [:]

  mutating func add(_ retries: [WaitingRetry], now: Duration) {
    scheduled = scheduled.filter { $1 > now }
    for retry in retries where .nanoseconds(retry.due) > now {
      scheduled[retry.position] = max(.nanoseconds(retry.due), scheduled[retry.position] ?? now)
    }
  }

  /// Returns `verdict`, except that a failure before the scheduled time restores that time.
  mutating func adjust(_ verdict: DeliveryOutcome, of records: [AttemptRecords], now: Duration)
    -> DeliveryOutcome
  {
    guard !scheduled.isEmpty else { return verdict }
    switch verdict {
    case .split, .retry(_, countsAsFailure: false): return verdict
    case .delivered, .retry, .exhausted: break
    }
    let times = records.flatMap { run in
      run.offsets.compactMap { scheduled.removeValue(forKey: .init(shard: run.shard, offset: $0)) }
    }
    guard verdict != .delivered, let due = times.min(), due > now else { return verdict }
    return .retry(after: due - now, countsAsFailure: false)
  }
}
