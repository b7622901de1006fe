// Why a command did not do what it should: in words that name the way out, and as an exit code for scripts.
import ArgumentParser
import Glibc
import Wire

/// How the commands that talk to a server end. `help` is what users read of it.
enum ExitCodes {
  /// The server refused it, or it went wrong.
  static let failed: Int32 = 1
  /// No server answered, or it went on being in trouble.
  static let unreachable: Int32 = 2
  /// There is nothing of that name.
  static let absent: Int32 = 3
  /// The token is missing, does not hold, or does not allow it.
  static let forbidden: Int32 = 4
  /// The flags are wrong.
  static let usage = EX_USAGE
  /// A line of the input is wrong.
  static let badInput = EX_DATAERR
  /// A file cannot be read.
  static let noInput = EX_NOINPUT
  /// The file of profiles is wrong.
  static let configuration = EX_CONFIG

  static let help = """
    Exit codes: 0 success; 1 request failed, or the server rejected the request or an option \
    value; 2 server unreachable or unavailable; 3 not found; 4 authentication failed or permission \
    denied; 64 invalid arguments; 65 invalid input data; 66 cannot read a file; 78 invalid profile \
    configuration; 130 interrupted.
    """
}

struct Fault: Error, CustomStringConvertible {
  /// What is wrong, without a full stop at the end of a single clause.
  var reason: String
  /// What to do next.
  var remedy: String?
  var code = ExitCodes.failed
  /// The server's own words, if it was the server.
  var problem: Problem?
  /// By Ctrl-C or `kill`: the signal.
  var signal: CInt?

  init(
    _ reason: String, remedy: String? = nil, code: Int32 = ExitCodes.failed, problem: Problem? = nil
  ) {
    self.reason = reason
    self.remedy = remedy
    self.code = code
    self.problem = problem
  }

  static func interrupted(by signal: CInt) -> Fault {
    var fault = Fault("interrupted", code: 128 + signal)
    fault.signal = signal
    return fault
  }

  var description: String { reason + (remedy.map { "\n\($0)" } ?? "") }
}

// MARK: - Commands

/// A command that talks to a server, or prepares that. It says what `act` throws, and ends with its code.
protocol ClientCommand: ParsableCommand {
  func act() throws(Fault)
}

extension ClientCommand {
  func run() throws { try Fault.told(act) }
}

extension Fault {
  /// Says on standard error what `body` throws, and makes an exit code of it.
  static func told<Value>(_ body: () throws(Fault) -> Value) throws -> Value {
    do throws(Fault) {
      return try body()
    } catch {
      if let signal = error.signal { Interruption.end(by: signal) }
      Terminal.error.write("millrace: \(Terminal.error.harmless(error.description))\n")
      throw ExitCode(error.code)
    }
  }
}
