// Logs storage errors and recoveries, with their effect and a suggested fix.
import Engine
import Logging
import Synchronization

final class StorageEventLogger: Sendable {
  private let logger: Logger
  private let data: String
  /// All lanes share one disk, so only the first lane to fill up and the last to recover are logged.
  private let fullLanes = Mutex<Set<Int>>([])

  init(_ logger: Logger, data: String) {
    self.logger = logger
    self.data = data
  }

  func write(_ event: StoreEvent) {
    switch event {
    case .checkpoints(let event): write(event)
    case .commitFailed(let lane, let error):
      logger.error(
        """
        failed to write records; the clients received an error. Check the disk and the kernel log \
        (dmesg)
        """, metadata: ["log": "\(data)/lanes/\(lane)", "reason": "\(error.reason)"])
    case .full(let lane):
      let isFirst = fullLanes.withLock { lanes in
        defer { lanes.insert(lane) }
        return lanes.isEmpty
      }
      guard isFirst else { return }
      logger.error(
        """
        the disk is full: appends are rejected until space is available. Free or add disk space, \
        or trim streams
        """, metadata: ["data": "\(data)"])
    case .room(let lane):
      let isLast = fullLanes.withLock { $0.remove(lane) != nil && $0.isEmpty }
      if isLast { logger.notice("disk space is available again: accepting appends") }
    }
  }

  func write(_ corruption: Corruption) {
    logger.error(
      """
      stored data is corrupt. Run `millrace verify` to list the affected records, and see \
      docs/troubleshooting.md#repair-corrupt-data
      """,
      metadata: [
        "file": "\(data)/\(corruption.file)", "byte": "\(corruption.position)",
        "reason": "\(corruption.reason)",
      ])
  }

  private func write(_ event: CheckpointNews) {
    var metadata: Logger.Metadata = [
      "log": "\(data)/lanes/\(event.lane)", "failures": "\(event.failures)",
      "seconds": "\(event.lasting.milliseconds / 1000)",
    ]
    guard let failure = event.failure else {
      return logger.notice("checkpoints are succeeding again", metadata: metadata)
    }
    metadata["reason"] = "\(failure.reason)"
    logger.error(
      """
      checkpoints are failing: the files of this write-ahead log cannot be reused, and its appends \
      will be rejected when all of them are full. \(Self.hint(failure))
      """, metadata: metadata)
  }

  private static func hint(_ failure: LogError) -> String {
    switch failure {
    case .full: "Free or add disk space, or trim streams."
    case .damaged:
      """
      Copy the data that you need before you restart the server. See \
      docs/troubleshooting.md#checkpoints-fail.
      """
    default:
      "Check the disk, the permissions of the data directory, and whether another process holds "
        + "a lock in it."
    }
  }
}
