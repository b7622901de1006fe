// Writes log events to standard error, one per line, as text or JSON.
import Engine
import Glibc
import Logging
import NIOCore
import Synchronization
import Wire

/// Uses a single `write(2)` for each line, so that lines from different threads never interleave.
struct LineLogHandler: LogHandler {
  let format: LogFormat
  let clock: any TimeSource
  let label: String
  var logLevel: Logger.Level
  var metadata: Logger.Metadata = [:]
  var metadataProvider: Logger.MetadataProvider?

  subscript(metadataKey key: String) -> Logger.Metadata.Value? {
    get { metadata[key] }
    set { metadata[key] = newValue }
  }

  func log(event: LogEvent) {
    let line = line(for: event, at: clock.now)
    line.withUnsafeReadableBytes { bytes in
      // There is nowhere to report a failure to write the log.
      _ = write(STDERR_FILENO, bytes.baseAddress, bytes.count)
    }
  }

  func line(for event: LogEvent, at time: Timestamp) -> ByteBuffer {
    var fields = metadata
    if let provided = metadataProvider?.get() { fields.merge(provided) { $1 } }
    if let own = event.metadata { fields.merge(own) { $1 } }
    if let error = event.error { fields["error"] = "\(error)" }
    let sorted = fields.sorted { $0.key < $1.key }
    var line = ByteBuffer()
    line.reserveCapacity(160)
    switch format {
    case .human: writeHuman(event, sorted, time, into: &line)
    case .json: writeJSON(event, sorted, time, into: &line)
    }
    line.writeInteger(UInt8(ascii: "\n"))
    return line
  }

  private func writeHuman(
    _ event: LogEvent, _ fields: [(key: String, value: Logger.MetadataValue)], _ time: Timestamp,
    into line: inout ByteBuffer
  ) {
    RFC3339.write(time, into: &line)
    let level = event.level.rawValue
    line.writeString(" \(level)" + String(repeating: " ", count: max(1, 9 - level.count)))
    line.writeString(oneLine(event.message.description))
    for (key, value) in fields {
      let text = "\(value)"
      line.writeString(" \(key)=")
      if text.isEmpty || text.contains(where: { " \"=\n\r\t".contains($0) }) {
        JSONText.writeEscapedString(text, into: &line)
      } else {
        line.writeString(text)
      }
    }
  }

  /// Replaces line breaks, so that untrusted text cannot forge log lines.
  private func oneLine(_ text: String) -> String {
    text.contains(where: \.isNewline) ? String(text.map { $0.isNewline ? " " : $0 }) : text
  }

  private func writeJSON(
    _ event: LogEvent, _ fields: [(key: String, value: Logger.MetadataValue)], _ time: Timestamp,
    into line: inout ByteBuffer
  ) {
    line.writeString("{\"time\":\"")
    RFC3339.write(time, into: &line)
    line.writeString("\",\"level\":\"\(event.level.rawValue)\",\"message\":")
    JSONText.writeEscapedString(event.message.description, into: &line)
    for (key, value) in fields where !["time", "level", "message"].contains(key) {
      line.writeString(",")
      JSONText.writeEscapedString(key, into: &line)
      line.writeString(":")
      writeJSON(value, into: &line)
    }
    line.writeString("}")
  }

  private func writeJSON(_ value: Logger.MetadataValue, into line: inout ByteBuffer) {
    switch value {
    case .array(let items):
      line.writeString("[")
      for (index, item) in items.enumerated() {
        if index > 0 { line.writeString(",") }
        writeJSON(item, into: &line)
      }
      line.writeString("]")
    case .dictionary(let items):
      line.writeString("{")
      for (index, item) in items.sorted(by: { $0.key < $1.key }).enumerated() {
        if index > 0 { line.writeString(",") }
        JSONText.writeEscapedString(item.key, into: &line)
        line.writeString(":")
        writeJSON(item.value, into: &line)
      }
      line.writeString("}")
    default:
      JSONText.writeEscapedString("\(value)", into: &line)
    }
  }
}

// MARK: - Storage events
//
// Logs storage errors and recoveries, with their effect and a suggested fix.

final class StoreLines: Sendable {
  private let logger: Logger
  private let data: String
  /// All lanes share one disk, so only the first lane to fill up and the last to recover are logged.
  private let fullLanes = Mutex<Set<Int>>([])

  init(_ logger: Logger, data: String) {
    self.logger = logger
    self.data = data
  }

  func write(_ news: StoreNews) {
    switch news {
    case .checkpoints(let news): write(news)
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

  private func write(_ news: CheckpointNews) {
    var facts: Logger.Metadata = [
      "log": "\(data)/lanes/\(news.lane)", "failures": "\(news.failures)",
      "seconds": "\(news.lasting.milliseconds / 1000)",
    ]
    guard let failure = news.failure else {
      return logger.notice("checkpoints are succeeding again", metadata: facts)
    }
    facts["reason"] = "\(failure.reason)"
    logger.error(
      """
      checkpoints are failing: the files of this write-ahead log cannot be reused, and its appends \
      will be rejected when all of them are full. \(Self.remedy(failure))
      """, metadata: facts)
  }

  private static func remedy(_ failure: LogError) -> String {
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
