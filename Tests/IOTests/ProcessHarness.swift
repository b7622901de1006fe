// Runs real processes for tests and records their output.
import Glibc
import NIOCore
import NIOPosix
import Testing

@testable import ConnectorRuntime
@testable import IO

/// Owns an event loop and a parent directory for runs, both of which `close` releases.
final class ProcessHarness: Sendable {
  let loop: any EventLoop
  let host: ProcessHost
  private let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)

  init(guardCommand: [String] = [program, "guard"]) throws {
    loop = group.next()
    var template = Array("/tmp/millrace-stand-XXXXXX".utf8CString)
    try #require(mkdtemp(&template) != nil)
    let runs = template.withUnsafeBufferPointer { String(cString: $0.baseAddress!) }
    host = ProcessHost(
      runs: runs, guardCommand: guardCommand,
      environment: [
        "PATH": String(cString: getenv("PATH")), "HOME": "/tmp", "MILLRACE_TOKEN": "secret",
      ])
  }

  /// The `millrace` binary that was built with the tests.
  static let program: String = {
    let own = program(of: getpid())
    return own[...own.lastIndex(of: "/")!] + "millrace"
  }()

  /// Returns the path of the executable of `process`, or an empty string if it has exited.
  static func program(of process: pid_t) -> String { target(of: "/proc/\(process)/exe") }

  /// Returns the target of a symbolic link, or an empty string if there is none.
  static func target(of link: String) -> String {
    var path = [CChar](repeating: 0, count: 4096)
    readlink(link, &path, path.count - 1)
    return path.withUnsafeBufferPointer { String(cString: $0.baseAddress!) }
  }

  /// The contents of the runs' parent directory, which is empty once all runs have ended.
  var leftovers: [String] { FolderNames.all(in: host.runs) }

  /// Whether `process` is running. A zombie does not count.
  static func isAlive(_ process: pid_t) -> Bool {
    !program(of: process).isEmpty
  }

  func close() async throws {
    #expect(leftovers == [])
    rmdir(host.runs)
    try await group.shutdownGracefully()
  }

  /// Runs `plan` to completion.
  /// - Parameters:
  ///   - begun: Called on the event loop after the process has started.
  ///   - keepsLines: If false, lines are only counted.
  ///   - line: Called with each line.
  func run(
    _ plan: ProcessPlan, keepsLines: Bool = true,
    begun: @escaping @Sendable (ConnectorProcess) -> Void = { _ in },
    line: @escaping @Sendable (ConnectorProcess, String) -> Void = { _, _ in }
  ) async -> RecordedRun {
    await withCheckedContinuation { continuation in
      loop.execute {
        let client = RecordingClient(keepsLines: keepsLines, line: line) {
          continuation.resume(returning: $0)
        }
        begun(ConnectorProcess.start(plan, self.host, client: client, on: self.loop))
      }
    }
  }

  /// Returns a plan that runs a shell script.
  static func shell(_ script: String) -> ProcessPlan {
    ProcessPlan(program: .command(["/bin/sh", "-c", script, "sh"]), arguments: [])
  }
}

struct RecordedRun: Sendable {
  var lines: [String] = []
  var byteCount = 0
  var errorLines: [String] = []
  var takesMoreCount = 0
  var end = ProcessEnd(cause: .exited(-1), wasStopped: false)
}

final class RecordingClient: ProcessClient {
  private var seen = RecordedRun()
  private let keepsLines: Bool
  private let line: (ConnectorProcess, String) -> Void
  private let done: (RecordedRun) -> Void

  init(
    keepsLines: Bool, line: @escaping (ConnectorProcess, String) -> Void,
    done: @escaping (RecordedRun) -> Void
  ) {
    self.keepsLines = keepsLines
    self.line = line
    self.done = done
  }

  func process(_ process: ConnectorProcess, receivedLines lines: borrowing LineChunk) {
    seen.byteCount += lines.byteCount
    guard keepsLines else { return line(process, "") }
    lines.forEach {
      let text = String(decoding: $0, as: UTF8.self)
      seen.lines.append(text)
      line(process, text)
    }
  }
  func process(_ process: ConnectorProcess, receivedErrorLine line: String) {
    seen.errorLines.append(line)
  }
  func processBecameWritable(_ process: ConnectorProcess) { seen.takesMoreCount += 1 }
  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    seen.end = end
    done(seen)
  }
}
