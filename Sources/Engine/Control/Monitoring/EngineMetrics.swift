// The Engine's samples for `/metrics`.
import Wire

extension Engine {
  package var metrics: [MetricSample] {
    let meters = services.meters
    let balancing = services.cluster?.stats.samples ?? []
    return [
      MetricSample(
        "millrace_store_format_version", .gauge, "Version of the store's format.",
        value: Double(storeFormat)),
      MetricSample(
        "millrace_upgrade_waiting_nodes", .gauge,
        "Number of nodes that must be upgraded before the store is migrated.",
        value: Double(upgrade?.waitingFor.count ?? 0)),
      MetricSample(
        "millrace_streams", .gauge, "Number of streams.", value: Double(catalog.streams.count)),
      MetricSample(
        "millrace_shards", .gauge, "Number of shards in all streams.",
        value: Double(catalog.ledger.shardCount)),
      MetricSample(
        "millrace_subscriptions", .gauge, "Number of subscriptions.",
        value: Double(catalog.subscriptions.count)),
      MetricSample(
        "millrace_streams_created_total", .counter, "Streams created since the server started.",
        value: Double(meters.streamsCreated.load(ordering: .relaxed))),
      MetricSample(
        "millrace_streams_deleted_total", .counter, "Streams deleted since the server started.",
        value: Double(meters.streamsDeleted.load(ordering: .relaxed))),
      MetricSample(
        "millrace_streams_expiring", .gauge,
        "Number of streams with an expiry time or an idle TTL.",
        value: Double(catalog.expiries.streamCount)),
      MetricSample(
        "millrace_streams_expired_total", .counter,
        "Streams that this server deleted because they had expired.",
        value: Double(meters.streamsExpired.load(ordering: .relaxed))),
      MetricSample(
        "millrace_records_expired_unsettled_total", .counter,
        "Records that a reader had not processed when their stream expired.",
        value: Double(meters.unsettledRecordsExpired.load(ordering: .relaxed))),
      MetricSample(
        "millrace_streams_closed_silent_total", .counter,
        "Streams that this server closed because close_after passed without an append.",
        value: Double(meters.silentStreamsClosed.load(ordering: .relaxed))),
      MetricSample(
        "millrace_shards_closed_total", .counter, "Shards closed since the server started.",
        value: Double(meters.shardsClosed.load(ordering: .relaxed))),
      MetricSample(
        "millrace_records_appended_total", .counter,
        "Records acknowledged since the server started, excluding duplicates.",
        value: Double(meters.records.load(ordering: .relaxed))),
      MetricSample(
        "millrace_appends_misdescribed_total", .counter,
        "Batches that the server encoded incorrectly and rejected. Should always be 0.",
        value: Double(meters.misdescribed.load(ordering: .relaxed))),
      MetricSample(
        "millrace_shards_unreadable", .gauge,
        "Shards and journals that this node cannot open or read.",
        value: Double(Set(shardHealth.findings.map(\.shard.id)).count)),
    ] + subscriptionSamples + erasureSamples + balancing + clock.samples + services.log.metrics
  }
}
