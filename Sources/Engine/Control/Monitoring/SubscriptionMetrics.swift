// The subscription series in `/metrics`.
import Wire

extension Engine {
  /// The maximum number of idle subscriptions that one scrape loads.
  private static let wakesMax = 200

  private struct Sums {
    var backlog: Backlog?
    var inFlight = 0
    var hasFilter = false
    var counts = SubscriptionCounts()

    mutating func add(_ backlog: Backlog?, of subscription: Subscription) {
      hasFilter = hasFilter || subscription.spec.filter != nil
      if let backlog {
        let before = self.backlog ?? Backlog(records: 0, oldestAge: nil)
        self.backlog = Backlog(
          records: before.records + backlog.records,
          oldestAge: [before.oldestAge, backlog.oldestAge].compactMap { $0 }.max())
      }
      guard let snapshot = subscription.local.stats.snapshot else { return }
      inFlight += snapshot.inFlight
      counts.acked += snapshot.counts.acked
      counts.redeliveries += snapshot.counts.redeliveries
      counts.deadLetters += snapshot.counts.deadLetters
      counts.dropped += snapshot.counts.dropped
      counts.missed += snapshot.counts.missed
      counts.filtered += snapshot.counts.filtered
    }
  }

  /// The samples of all subscriptions that this node owns. Safe on any thread. An idle subscription also has a backlog,
  /// so unknown values are loaded in the background and appear in a later scrape.
  var subscriptionSamples: [MetricSample] {
    var samples: [MetricSample] = []
    var others = Sums()
    var wakes = 0
    var readsLeft = Self.statsReadsMax
    var count = 0
    // Views are cached by stream, because thousands of subscriptions may read a stream with a thousand shards.
    var views: [UInt64: [ShardView]] = [:]
    func view(of stream: Stream) -> [ShardView] {
      if let known = views[stream.incarnation] { return known }
      let view = stream.shards.map(\.view)
      views[stream.incarnation] = view
      return view
    }
    forEachSubscription { subscription in
      guard home(of: subscription.journal) == .here else { return }
      count += 1
      let stats = subscription.local.stats
      let source = source(of: subscription)
      if stats.snapshot == nil, source != nil {
        if subscription.journal.tail == .zero {
          stats.begin(subscription.spec.startPlaces)
        } else if wakes < Self.wakesMax {
          wakes += 1
          wake(subscription)
        }
      }
      let backlog = source.flatMap {
        self.backlog(of: subscription, in: $0, view(of: $0), readsLeft: &readsLeft)
      }
      if count <= SubscriptionSeries.namedMax {
        var sums = Sums()
        sums.add(backlog, of: subscription)
        samples += Self.samples(subscription.name, sums)
      } else {
        others.add(backlog, of: subscription)
      }
    }
    // Subscription names cannot start with an underscore, so this label is unambiguous.
    if count > SubscriptionSeries.namedMax { samples += Self.samples("_other", others) }
    return samples
  }

  /// Iterates in pages, so that the catalog's lock is never held for long.
  private func forEachSubscription(_ body: (Subscription) -> Void) {
    var slice: [Subscription]
    var after: String?
    repeat {
      slice = subscriptions(prefix: "", after: after, limit: 500)
      for subscription in slice { body(subscription) }
      after = slice.last?.name
    } while slice.count == 500
  }

  private static func samples(_ name: String, _ sums: Sums) -> [MetricSample] {
    func sample(
      _ what: String, _ kind: MetricSample.Kind, _ help: String, _ value: Double
    ) -> MetricSample {
      MetricSample(
        "millrace_subscription_" + what, kind, help, labels: [("subscription", name)],
        value: value)
    }
    var samples: [MetricSample] = []
    if let backlog = sums.backlog {
      samples.append(
        sample(
          "backlog_records", .gauge, "Unsettled records up to the tail (consumer lag).",
          Double(backlog.records)))
      // Omit the age while the timestamp is being looked up, instead of reporting a wrong value.
      if let age = backlog.records == 0 ? .zero : backlog.oldestAge {
        samples.append(
          sample(
            "backlog_seconds", .gauge, "Age of the oldest unsettled record.",
            Double(age.milliseconds) / 1000))
      }
    }
    samples += [
      sample("in_flight", .gauge, "Records delivered but not yet settled.", Double(sums.inFlight)),
      sample(
        "acked_total", .counter, "Records acknowledged since the server started.",
        Double(sums.counts.acked)),
      sample(
        "redeliveries_total", .counter, "Redeliveries since the server started.",
        Double(sums.counts.redeliveries)),
      sample(
        "dead_letters_total", .counter, "Records appended to the dead-letter stream.",
        Double(sums.counts.deadLetters)),
      sample(
        "dropped_total", .counter,
        "Undeliverable records dropped because no dead-letter stream is configured.",
        Double(sums.counts.dropped)),
      sample(
        "missed_total", .counter, "Records trimmed before they were settled.",
        Double(sums.counts.missed)),
    ]
    if sums.hasFilter || sums.counts.filtered > 0 {
      samples.append(
        sample(
          "filtered_total", .counter,
          "Records skipped by the subscription's filter since the server started.",
          Double(sums.counts.filtered)))
    }
    return samples
  }
}
