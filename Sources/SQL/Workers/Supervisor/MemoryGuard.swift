// Kills the largest worker before the server's cgroup runs out of memory.
import CPlatform
import Glibc
import Synchronization
import Wire

/// Kubernetes makes the kernel kill every process of a container when one of them is chosen, so a worker that
/// volunteers for the OOM killer would take the server with it. The guard acts first. It applies only under cgroup v2
/// with a memory limit, and has a thread only while a worker exists.
final class MemoryGuard: Sendable {
  private struct State {
    /// The workers that have not been reaped, so none of these IDs can belong to another process.
    var workers: Set<pid_t> = []
    var isWatching = false
  }

  private static let intervalMicroseconds: UInt32 = 20_000
  /// Killing a smaller worker would free too little, because the server itself uses the memory.
  private static let victimBytesMin = 32 << 20

  private let state = Mutex(State())
  private let directory: String

  init() {
    let line = SmallFile.procText("/proc/self/cgroup").split(separator: "\n").first {
      $0.hasPrefix("0::")
    }
    directory = "/sys/fs/cgroup" + (line?.dropFirst(3) ?? "")
  }

  func add(_ worker: pid_t) {
    guard number(in: "memory.max") != nil else { return }
    let isFirst = state.withLock { state in
      state.workers.insert(worker)
      defer { state.isWatching = true }
      return !state.isWatching
    }
    guard isFirst else { return }
    let caller = pthread_self()
    BackgroundThread.run { [self] in
      guard pthread_self() != caller else { return state.withLock { $0.isWatching = false } }
      watch()
    }
  }

  /// Call this before the worker is reaped.
  func remove(_ worker: pid_t) { state.withLock { _ = $0.workers.remove(worker) } }

  private func watch() {
    millrace_name_thread("sql-memory")
    while true {
      let workers = state.withLock { state in
        state.isWatching = !state.workers.isEmpty
        return state.workers
      }
      guard !workers.isEmpty else { return }
      if isShortOfMemory { killLargest(of: workers) }
      usleep(Self.intervalMicroseconds)
    }
  }

  /// Whether the memory that the kernel cannot reclaim exceeds seven eighths of the limit.
  private var isShortOfMemory: Bool {
    guard let limit = number(in: "memory.max"), let used = number(in: "memory.current"),
      used > limit / 8 * 7
    else { return false }
    let reclaimable = SmallFile.procText("\(directory)/memory.stat").split(separator: "\n")
      .map { $0.split(separator: " ") }
      .filter { ["active_file", "inactive_file", "slab_reclaimable"].contains($0.first) }
      .reduce(0) { $0 + ($1.last.flatMap { Int($0) } ?? 0) }
    return used - reclaimable > limit / 8 * 7
  }

  private func killLargest(of workers: Set<pid_t>) {
    let sizes = workers.map { (worker: $0, bytes: Self.privateBytes(of: $0)) }
    guard let largest = sizes.max(by: { $0.bytes < $1.bytes }), largest.bytes >= Self.victimBytesMin
    else { return }
    state.withLock { if $0.workers.contains(largest.worker) { kill(largest.worker, SIGKILL) } }
    // The kernel needs a moment to free the worker's memory.
    usleep(2 * Self.intervalMicroseconds)
  }

  private static func privateBytes(of worker: pid_t) -> Int {
    let pages = SmallFile.procText("/proc/\(worker)/statm").split(separator: " ").compactMap {
      Int($0)
    }
    return pages.count < 3 ? 0 : (pages[1] - pages[2]) * Int(getpagesize())
  }

  /// Returns nil if the file is missing or contains `max`.
  private func number(in file: String) -> Int? {
    Int(SmallFile.procText("\(directory)/\(file)").prefix { $0.isNumber })
  }
}
