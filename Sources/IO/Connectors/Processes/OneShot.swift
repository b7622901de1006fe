// Runs a short connector command (spec, check or discover) with a timeout.
import NIOCore

/// Confined to its event loop.
package final class OneShot: ProcessClient {
  package enum End: Equatable {
    case ended(ProcessEnd)
    case timedOut
  }

  private let lines: (borrowing LineChunk) -> Void
  private let errorLine: (String) -> Void
  private let done: (End) -> Void
  private var timer: Scheduled<Void>?
  private var isLate = false

  /// - Parameters:
  ///   - timeout: When it expires, the program receives SIGTERM and has two seconds to exit.
  ///   - lines: Receives standard output.
  ///   - errorLine: Receives each line of standard error.
  ///   - done: Called once, after all lines.
  /// - Returns: The process, which the caller can stop.
  @discardableResult
  package static func run(
    _ plan: ProcessPlan, _ host: ProcessHost, timeout: Duration, on eventLoop: any EventLoop,
    lines: @escaping (borrowing LineChunk) -> Void, errorLine: @escaping (String) -> Void,
    done: @escaping (End) -> Void
  ) -> ConnectorProcess {
    let client = OneShot(lines: lines, errorLine: errorLine, done: done)
    let process = ConnectorProcess.start(plan, host, client: client, on: eventLoop)
    process.closeInput()
    client.timer = eventLoop.assumeIsolated().scheduleTask(in: TimeAmount(timeout)) {
      client.isLate = true
      process.stop(maxWait: .seconds(2))
    }
    return process
  }

  private init(
    lines: @escaping (borrowing LineChunk) -> Void, errorLine: @escaping (String) -> Void,
    done: @escaping (End) -> Void
  ) {
    self.lines = lines
    self.errorLine = errorLine
    self.done = done
  }

  func process(_ process: ConnectorProcess, receivedLines lines: borrowing LineChunk) {
    self.lines(lines)
  }
  func process(_ process: ConnectorProcess, receivedErrorLine line: String) { errorLine(line) }
  func processBecameWritable(_ process: ConnectorProcess) {}
  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    timer?.cancel()
    done(isLate ? .timedOut : .ended(end))
  }
}
