// The errors and exit codes of the client commands.
import ArgumentParser
import Glibc
import Wire

/// The exit codes of the commands that talk to a server. `help` documents them for users.
package enum ExitCodes {
  /// The operation failed, or the server rejected it.
  package static let failed: Int32 = 1
  /// The server did not respond, or kept returning transient errors.
  package static let unreachable: Int32 = 2
  package static let absent: Int32 = 3
  /// The token is missing or invalid, or lacks the required scope.
  static let forbidden: Int32 = 4
  package static let usage = EX_USAGE
  /// The input data is invalid.
  package static let badInput = EX_DATAERR
  /// A file cannot be read.
  package static let noInput = EX_NOINPUT
  /// The profiles file is invalid.
  static let configuration = EX_CONFIG

  package static let help = """
    Exit codes: 0 success; 1 request failed, or the server rejected the request or an option \
    value; 2 server unreachable or unavailable; 3 not found; 4 authentication failed or permission \
    denied; 64 invalid arguments; 65 invalid input data; 66 cannot read a file; 78 invalid profile \
    configuration; 130 interrupted.
    """
}

package struct CommandError: Error, CustomStringConvertible {
  /// The error message. A single clause has no final full stop.
  package var reason: String
  /// The suggested next step.
  package var hint: String?
  package var code = ExitCodes.failed
  /// The server's error response, if there was one.
  package var problem: ServerProblem?
  /// The signal that interrupted the command, if there was one.
  package var signal: CInt?

  package init(
    _ reason: String, hint: String? = nil, code: Int32 = ExitCodes.failed,
    problem: ServerProblem? = nil
  ) {
    self.reason = reason
    self.hint = hint
    self.code = code
    self.problem = problem
  }

  package static func interrupted(by signal: CInt) -> CommandError {
    var fault = CommandError("interrupted", code: 128 + signal)
    fault.signal = signal
    return fault
  }

  package var description: String { reason + (hint.map { "\n\($0)" } ?? "") }
}

/// A command whose errors are printed on standard error and turned into exit codes.
package protocol ClientCommand: ParsableCommand {
  func execute() throws(CommandError)
}

extension ClientCommand {
  package func run() throws { try CommandError.reportingErrors(execute) }
}

extension CommandError {
  /// Prints the error that `body` throws, and throws its exit code instead.
  package static func reportingErrors<Value>(_ body: () throws(CommandError) -> Value) throws
    -> Value
  {
    do throws(CommandError) {
      return try body()
    } catch {
      if let signal = error.signal { Interruption.end(by: signal) }
      Terminal.error.write("millrace: \(Terminal.error.escaped(error.description))\n")
      throw ExitCode(error.code)
    }
  }
}
