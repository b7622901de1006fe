// Runs a short connector command (spec, check or discover) with a timeout.
import NIOCore

/// Confined to its event loop.
final class OneShot: ProcessClient {
  enum End: Equatable {
    case ended(ProcessEnd)
    case timedOut
  }

  private let lines: (borrowing LineRun) -> Void
  private let complaint: (String) -> Void
  private let done: (End) -> Void
  private var timer: Scheduled<Void>?
  private var isLate = false

  /// - Parameters:
  ///   - timeout: When it expires, the program receives SIGTERM and has two seconds to exit.
  ///   - lines: Receives standard output.
  ///   - complaint: Receives each line of standard error.
  ///   - done: Called once, after all lines.
  /// - Returns: The process, which the caller can stop.
  @discardableResult
  static func run(
    _ plan: ProcessPlan, _ host: ProcessHost, timeout: Duration, on eventLoop: any EventLoop,
    lines: @escaping (borrowing LineRun) -> Void, complaint: @escaping (String) -> Void,
    done: @escaping (End) -> Void
  ) -> ConnectorProcess {
    let client = OneShot(lines: lines, complaint: complaint, done: done)
    let process = ConnectorProcess.start(plan, host, client: client, on: eventLoop)
    process.closeInput()
    client.timer = eventLoop.assumeIsolated().scheduleTask(in: TimeAmount(timeout)) {
      client.isLate = true
      process.stop(maxWait: .seconds(2))
    }
    return process
  }

  private init(
    lines: @escaping (borrowing LineRun) -> Void, complaint: @escaping (String) -> Void,
    done: @escaping (End) -> Void
  ) {
    self.lines = lines
    self.complaint = complaint
    self.done = done
  }

  func process(_ process: ConnectorProcess, saysLines lines: borrowing LineRun) {
    self.lines(lines)
  }
  func process(_ process: ConnectorProcess, complains line: String) { complaint(line) }
  func processTakesMore(_ process: ConnectorProcess) {}
  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    timer?.cancel()
    done(isLate ? .timedOut : .ended(end))
  }
}
