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

  /// The flags whose names differ from the last part of the API field that they set.
  private static let flagsByField: [String: String] = [
    "/retention/age": "--keep", "/retention/bytes": "--keep-bytes",
    "/dead_letter/stream": "--dead-letter", "/delivery/url": "--webhook",
  ]

  /// Advice for HTTP clients at the end of a detail, and the command-line advice that replaces it.
  private static let endings: [(start: String, replacement: String)] = [
    ("; create it with PUT /v1/", "."),
    ("Read from /v1/streams/", "Select a shard with --shard."),
    ("Read each shard from /v1/streams/", "Select a shard with --shard."),
    ("GET /v1/connector_types", "Run `millrace connectors types` to list the registered types."),
    (", and the request has If-None-Match", ". Choose another name."),
    ("Send the header Authorization", ""),
    ("the value must be a time or tail", offsetAdvice),
    ("the value must be earliest, tail, a time", positionAdvice),
  ]
  private static let offsetAdvice =
    "an offset requires --shard. For a relative time, add a unit, such as 5d."
  private static let positionAdvice = """
    the value must be earliest, tail, a timestamp, a relative time such as 2h, or SHARD=OFFSET \
    pairs such as 0=120.
    """

  private static func isGiven(_ flag: String) -> Bool {
    CommandLine.arguments.contains { $0 == flag || $0.hasPrefix(flag + "=") }
  }

  /// The detail in command-line terms: flags and commands replace API fields, headers and routes.
  private var words: String {
    let field = document["pointer"]?.asString ?? document["parameter"]?.asString ?? ""
    if field == "/delivery/type", code == "missing_field", !Self.isGiven("--settings") {
      return "--format, --concurrency and --header apply only to webhooks. Add --webhook URL."
    }
    var text = detail
    if let name = field.split(separator: "/").last, text.hasPrefix(field) {
      let dashed = name.split(separator: "_").joined(separator: "-")
      let flag = Self.flagsByField[field] ?? "--\(dashed)"
      if Self.isGiven(flag) { text = flag + String(text.dropFirst(field.count)) }
    }
    if let range = text.firstRange(of: "?force=true") {
      text.replaceSubrange(range, with: "--force")
    }
    if let range = text.firstRange(of: "DELETE with --force") {
      text.replaceSubrange(range, with: "--force")
    }
    for (start, replacement) in Self.endings {
      guard let range = text.firstRange(of: start) else { continue }
      text.replaceSubrange(range.lowerBound..., with: replacement)
    }
    while text.last == " " { text.removeLast() }
    return text
  }

  /// The next step after the server rejected the token that was sent.
  private var tokenAdvice: String {
    detail.contains("malformed")
      ? "Check that you copied the whole token. To read a token from a file, use --token @PATH."
      : "Check that the token is for this server, or ask an administrator for a new token."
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
            : tokenAdvice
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
