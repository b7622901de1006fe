// Describes a connector process to start, and how it ended.
import NIOCore

/// A connector's program, which is a local command or a container image.
package enum ConnectorProgram: Sendable, Equatable {
  /// The program and its first arguments. The protocol's arguments are appended.
  case command([String])
  /// Started as `runtime run -i --rm … image`, where `runtime` is docker or podman.
  case image(String, runtime: String)
}

/// Limits on all processes of a connector together. Nil means no limit.
package struct ProcessLimits: Sendable, Equatable {
  /// The limit on resident memory.
  package var memoryBytes: Int?
  package var processes: Int?
  /// Applies to each process separately.
  package var openFiles: Int?
  /// CPU time in cores. For example, 0.5 is half of one core.
  package var processors: Double?
  package init() {}
}

/// Describes one invocation of a connector's program.
package struct ProcessPlan: Sendable {
  enum Argument: Sendable {
    case text(String)
    /// Becomes the path of a private file that holds `contents` while the process runs.
    case file(name: String, contents: ByteBuffer)
  }
  var program: ConnectorProgram
  var arguments: [Argument]
  /// Added to the variables that every connector gets: PATH, HOME, LANG, TZ and PYTHONUNBUFFERED=1.
  var environment: [(name: String, value: String)] = []
  var limits = ProcessLimits()
  /// A longer output line ends the run.
  var lineBytesMax = ProcessPlan.lineBytesMaxDefault
  static let lineBytesMaxDefault = 32 << 20
}

/// How a run ended. All of its processes have exited.
package struct ProcessEnd: Sendable, Equatable {
  package enum Cause: Sendable, Equatable {
    case exited(Int32)
    case signalled(Int32)
    /// Carries the error message.
    case notStarted(String)
    /// The processes exceeded this limit and were killed.
    case overLimit(String)
    /// A line was longer than `lineBytesMax`.
    case lineTooLong
  }
  package var cause: Cause
  /// Whether `stop` had been called.
  var wasStopped: Bool
}

/// Receives a process's output and exit on its event loop.
protocol ProcessClient: AnyObject {
  /// Receives complete lines of standard output. The bytes are valid only during the call.
  func process(_ process: ConnectorProcess, receivedLines lines: borrowing LineChunk)
  /// Receives a line of standard error, truncated if it is too long.
  func process(_ process: ConnectorProcess, receivedErrorLine line: String)
  /// Called when the unsent input has fallen below `ConnectorProcess.unsentBytesLow`.
  func processBecameWritable(_ process: ConnectorProcess)
  /// Called once, after all lines.
  func process(_ process: ConnectorProcess, ended end: ProcessEnd)
}
