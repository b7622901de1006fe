// A gateway's source of backups, and the time of the last complete one.
import Engine
import Synchronization
import Wire

/// The time is a catalog entry, so it survives a restart and is the same on every node.
final class BackupService: Sendable {
  private static let bucket = "last-backup"
  private static let key = "completed_at"

  let source: any BackupSource
  private let meta: any MetaStore
  private let completedAt = Mutex<Int64?>(nil)

  /// Blocks to read the catalog.
  init(_ source: any BackupSource, _ meta: any MetaStore) {
    self.source = source
    self.meta = meta
    observe(try? meta.list(Self.bucket).first?.value)
    meta.watch(Self.bucket) { [weak self] in self?.observe($0.value) }
  }

  private func observe(_ value: [UInt8]?) {
    completedAt.withLock { $0 = value.flatMap { Int64(String(decoding: $0, as: UTF8.self)) } }
  }

  /// If the entry cannot be written, other processes keep reporting the previous backup.
  func recordCompletion(
    at time: Timestamp, on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    let value = Array("\(time.milliseconds)".utf8)
    observe(value)
    meta.put(Self.bucket, Self.key, value, if: .always, on: executor) { _ in then() }
  }

  var lastCompletion: Timestamp? { completedAt.withLock { $0 }.map { Timestamp(milliseconds: $0) } }

  var metrics: [MetricSample] {
    guard let milliseconds = completedAt.withLock({ $0 }) else { return [] }
    return [
      MetricSample(
        "millrace_backup_last_success_timestamp_seconds", .gauge,
        "Unix time at which the last complete backup without corrupt data ended.",
        value: Double(milliseconds) / 1000)
    ]
  }
}
