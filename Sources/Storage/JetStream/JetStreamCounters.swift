// The cluster store's metrics. Its event loops write them, and any thread may read them.
import StorageCore
import Synchronization
import Wire

final class JetStreamCounters: Sendable {
  let messages = Atomic<Int>(0)
  let frames = Atomic<Int>(0)
  let bytes = Atomic<Int>(0)
  let queuedBytes = Atomic<Int>(0)
  let retries = Atomic<Int>(0)
  let foreignMessages = Atomic<Int>(0)
  let lostShards = Atomic<Int>(0)
  let readsFromMemory = Atomic<Int>(0)
  let readsFromLog = Atomic<Int>(0)
  let openShards = Atomic<Int>(0)
  let failedTakeovers = Atomic<Int>(0)
  let appendLatency = Mutex(LatencyHistogram())
  let takeoverLatency = Mutex(LatencyHistogram())

  var samples: [MetricSample] {
    func counter(_ name: String, _ help: String, _ value: borrowing Atomic<Int>) -> MetricSample {
      MetricSample(
        "millrace_cluster_log_" + name, .counter, help,
        value: Double(value.load(ordering: .relaxed))
      )
    }
    func gauge(_ name: String, _ help: String, _ value: borrowing Atomic<Int>) -> MetricSample {
      MetricSample(
        "millrace_cluster_log_" + name, .gauge, help, value: Double(value.load(ordering: .relaxed)))
    }
    return [
      counter("messages_total", "NATS messages appended that contain frames.", messages),
      counter("frames_total", "Frames appended.", frames),
      counter("bytes_total", "Bytes of frames appended.", bytes),
      gauge(
        "queued_bytes", "Bytes of frames queued for their shard's next NATS message.", queuedBytes),
      counter("retries_total", "Retried requests to the NATS servers.", retries),
      counter(
        "foreign_messages_total",
        "Messages in shard logs that were not written by the shard's owner at the time. Should "
          + "always be 0.",
        foreignMessages),
      counter(
        "lost_shards_total", "Shards released because the NATS servers did not respond in time.",
        lostShards),
      counter("reads_from_memory_total", "Reads served from memory.", readsFromMemory),
      counter(
        "reads_from_servers_total", "Reads of older records sent to the NATS servers.", readsFromLog
      ),
      gauge("open_shards", "Shards that this node has open for writing.", openShards),
      counter("failed_takeovers_total", "Failed shard takeovers.", failedTakeovers),
      MetricSample(
        "millrace_cluster_log_append_duration_seconds",
        "Time until a majority of replicas has appended and synced a message.",
        appendLatency.withLock { $0 }),
      MetricSample(
        "millrace_cluster_log_takeover_duration_seconds",
        "Time to take over a shard, from the first request to the last.",
        takeoverLatency.withLock { $0 }),
    ]
  }
}
