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
    Exit codes: 0 success; 1 request rejected or failed; 2 server unreachable or unavailable; 3 \
    not found; 4 authentication failed or permission denied; 64 invalid arguments; 65 invalid \
    input data; 66 cannot read a file; 78 invalid profile configuration; 130 interrupted.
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

/// An answer that is no success: RFC 9457, as the server has it.
struct Problem: Sendable {
  enum Applied: String, Sendable { case no, maybe, yes }

  var status: Int
  /// Empty if the answer came from something else, such as a proxy.
  var code = ""
  var detail: String
  /// The same request may succeed when it is sent again.
  var isRetryable: Bool
  var applied: Applied
  var retryAfter: Duration?
  /// All that it says.
  var document: JSONValue

  init(_ answer: Answer) {
    status = answer.status
    document = answer.body.withUnsafeBytes { try? JSONValue.parse($0) } ?? nil
    code = document["code"]?.asString ?? ""
    let words = document["detail"]?.asString ?? document["title"]?.asString
    detail =
      words ?? answer["location"].map { "the server responded with a redirect to \($0)" }
      ?? "received HTTP status \(answer.status), but the response is not from a Millrace server"
    // A proxy's word that the server is not there.
    isRetryable = document["retryable"]?.asBool ?? [429, 502, 503, 504].contains(status)
    applied = document["applied"]?.asString.flatMap(Applied.init) ?? (status < 500 ? .no : .maybe)
    retryAfter = answer["retry-after"].flatMap { Int64($0) }.map { .seconds(max(0, min($0, 3600))) }
  }

  /// The detail, with a command's flags for a request's parameters.
  private var words: String {
    var text = detail
    for (parameter, flag) in [
      ("DELETE with ?force=true", "--force"), ("?force=true", "--force"),
      ("Read from /shards/{shard}/records", "Select a shard with --shard"),
      ("from /shards/{shard}/records", "with --shard"),
    ] {
      if let place = text.firstRange(of: parameter) { text.replaceSubrange(place, with: flag) }
    }
    if let route = text.firstRange(of: "; create it with PUT /v1/") {
      text.removeSubrange(route.lowerBound...)
    }
    return text
  }

  /// Of what was not found.
  private var whatThereIs: String? {
    ["stream", "subscription", "connector", "token"].first { code == "\($0)_not_found" }.map {
      """
      Run `millrace \($0)s list` to see what exists, or `millrace \($0)s create \
      \(document[$0]?.asString ?? "NAME")` to create it.
      """
    }
  }

  /// As the end of a command.
  func fault(_ server: Server) -> Fault {
    let (code, remedy): (Int32, String?) =
      switch status {
      case 300...399:
        (
          ExitCodes.failed,
          """
          The redirect was not followed. If it points to the correct server, pass that address \
          with --url.
          """
        )
      case 401:
        (
          ExitCodes.forbidden,
          server.token == nil
            ? """
            Set MILLRACE_TOKEN, or save a token in a profile (see `millrace profiles set --help`).
            """
            : "The token may have expired or been deleted. Ask an administrator for a new token."
        )
      case 403: (ExitCodes.forbidden, nil)
      case 404: (ExitCodes.absent, whatThereIs)
      default: (isRetryable ? ExitCodes.unreachable : ExitCodes.failed, nil)
      }
    return Fault(words, remedy: document["hint"]?.asString ?? remedy, code: code, problem: self)
  }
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
  static func told(_ body: () throws(Fault) -> Void) throws {
    do throws(Fault) {
      try body()
    } catch {
      if let signal = error.signal { Interruption.end(by: signal) }
      Terminal.error.write("millrace: \(Terminal.error.harmless(error.description))\n")
      throw ExitCode(error.code)
    }
  }
}
