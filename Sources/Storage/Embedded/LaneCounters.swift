// A lane's metrics. The lane writes them, and any thread may read them.
import StorageCore
import Synchronization

final class LaneCounters: Sendable {
  let frames = Atomic<Int>(0)
  let bytes = Atomic<Int>(0)
  let commits = Atomic<Int>(0)
  let commitNanoseconds = Atomic<Int>(0)
  let commitLatency = Mutex(LatencyHistogram())
  let failedCommits = Atomic<Int>(0)
  let logBytesInUse = Atomic<Int>(0)
  let logFiles = Atomic<Int>(0)
  let stagedBytes = Atomic<Int>(0)
  let cachedBytes = Atomic<Int>(0)
  let checkpoints = Atomic<Int>(0)
  let checkpointNanoseconds = Atomic<Int>(0)
  let checkpointBytes = Atomic<Int>(0)
  let failedCheckpoints = Atomic<Int>(0)
  /// 1 while the last checkpoint failed, and 1 once the failures have become persistent.
  let checkpointsFailing = Atomic<Int>(0)
  let checkpointFailuresPersist = Atomic<Int>(0)
  let readsFromMemory = Atomic<Int>(0)
  let readsFromLog = Atomic<Int>(0)
  let readsFromSegments = Atomic<Int>(0)
  let isFull = Atomic<Int>(0)
  let freeBytes = Atomic<Int>(0)
  /// 1 while nothing can be committed because checkpoints fail.
  let isStuck = Atomic<Int>(0)
  let shards = Atomic<Int>(0)
  let lastCheckpointFailure = Mutex("")

  func samples(lane: Int) -> [MetricSample] {
    let labels = [(name: "lane", value: String(lane))]
    func counter(_ name: String, _ help: String, _ value: Double) -> MetricSample {
      MetricSample("millrace_store_" + name, .counter, help, labels: labels, value: value)
    }
    func gauge(_ name: String, _ help: String, _ value: Double) -> MetricSample {
      MetricSample("millrace_store_" + name, .gauge, help, labels: labels, value: value)
    }
    func read(_ atomic: borrowing Atomic<Int>) -> Double { Double(atomic.load(ordering: .relaxed)) }
    return [
      counter("frames_total", "Frames written durably.", read(frames)),
      counter("bytes_total", "Bytes of frames written durably.", read(bytes)),
      counter("commits_total", "Group commits. Each performs one sync.", read(commits)),
      counter(
        "commit_seconds_total", "Time spent writing and syncing group commits.",
        read(commitNanoseconds) / 1e9),
      counter("failed_commits_total", "Failed group commits.", read(failedCommits)),
      gauge(
        "log_bytes", "Bytes in the write-ahead log awaiting a checkpoint.", read(logBytesInUse)),
      gauge("log_files", "Write-ahead log files, including free ones.", read(logFiles)),
      gauge("staged_bytes", "Bytes of frames awaiting a commit.", read(stagedBytes)),
      gauge("cached_bytes", "Bytes of recent frames cached in memory.", read(cachedBytes)),
      counter("checkpoints_total", "Completed checkpoints.", read(checkpoints)),
      counter(
        "checkpoint_seconds_total", "Time spent on checkpoints.",
        read(checkpointNanoseconds) / 1e9),
      counter(
        "checkpoint_bytes_total", "Bytes written to segments by checkpoints.", read(checkpointBytes)
      ),
      counter("failed_checkpoints_total", "Failed checkpoints.", read(failedCheckpoints)),
      gauge(
        "checkpoints_failing",
        "1 if the last checkpoint failed, so write-ahead log space is not being reclaimed.",
        read(checkpointsFailing)),
      counter("reads_from_memory_total", "Reads served from memory.", read(readsFromMemory)),
      counter(
        "reads_from_log_total", "Reads served from write-ahead log files.", read(readsFromLog)),
      counter(
        "reads_from_segments_total", "Reads served from segments.", read(readsFromSegments)),
      gauge("free_bytes", "Free disk space at the last checkpoint.", read(freeBytes)),
      gauge("full", "1 while appends are rejected because the disk is full.", read(isFull)),
      gauge("shards", "Number of known shards.", read(shards)),
    ]
  }
}

extension Atomic<Int> {
  func set(_ value: Int) { store(value, ordering: .relaxed) }
}
