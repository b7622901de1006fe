// Writes a connector's log lines as records of a dedicated stream.
import Engine
import NIOCore
import Wire

/// Confined to its connector's executor. Each record is `{"level":"info","message":"…"}`.
final class ConnectorLog {
  /// The limit on buffered lines. Further lines are dropped and counted, so that logging never slows the program.
  private static let waitingBytesMax = 1 << 20
  private static let flushDelay = Duration.milliseconds(50)
  /// Longer messages are truncated.
  private static let messageBytesMax = 64 << 10

  /// Redacts the lines that are written from now on.
  var redactor: SecretRedactor

  private let stream: Stream
  private let engine: Engine
  private let executor: any Executor
  private var builder: FrameBuilder?
  private var leftOut = 0
  private var isWriting = false
  private var isFlushQueued = false
  private var whenWritten: (() -> Void)?

  init(_ stream: Stream, engine: Engine, on executor: any Executor, redactor: SecretRedactor) {
    self.stream = stream
    self.engine = engine
    self.executor = executor
    self.redactor = redactor
  }

  func write(_ level: LogLevel, _ message: String) {
    guard (builder?.valuesBytes ?? 0) < Self.waitingBytesMax else { return leftOut += 1 }
    append(level, message)
    guard !isFlushQueued, !isWriting else { return }
    isFlushQueued = true
    let log = Confined(self, to: executor)
    executor.schedule(after: Self.flushDelay) {
      log.value.isFlushQueued = false
      log.value.flush()
    }
  }

  /// Calls `then` once all buffered lines have been written or have failed.
  func finish(then: @escaping () -> Void) {
    whenWritten = then
    flush()
  }

  private func append(_ level: LogLevel, _ message: String) {
    var line = ByteBuffer()
    line.writeString("{\"level\":\"\(level.rawValue)\",\"message\":")
    let shown = redactor.redact(message).cut(toBytes: Self.messageBytesMax)
    JSONText.writeEscapedString(shown, into: &line)
    line.writeStaticString("}")
    line.withUnsafeReadableBytes { bytes in
      if builder == nil { builder = FrameBuilder(valuesBytesHint: 4 << 10) }
      builder?.appendPlain(bytes)
    }
  }

  private func flush() {
    guard !isWriting else { return }
    if leftOut > 0 {
      append(
        .warn,
        "\(leftOut) log lines were dropped because they arrived faster than they could be written.")
      leftOut = 0
    }
    guard var full = builder else {
      let then = whenWritten
      whenWritten = nil
      then?()
      return
    }
    builder = nil
    isWriting = true
    let log = Confined(self, to: executor)
    // Ignore errors, so that an unwritable log does not stop the connector.
    engine.append(full.finish(), to: stream.shards[0], if: .none, on: executor) { _ in
      log.value.isWriting = false
      log.value.flush()
    }
  }
}
