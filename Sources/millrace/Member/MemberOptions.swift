// Declares and validates the flags of `millrace member`.
import ArgumentParser
import Glibc
import Membership
import Wire

/// The flags that `member` and `member keys` share.
struct MemberKeyOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      Key file with mode 0600. Each line is a 32-byte key in base64, and the first line is the \
      primary key.
      """,
      valueName: "FILE"))
  var keyFile: String?

  @Option(
    help: ArgumentHelp(
      """
      For `member`: the address on which to serve GET /members and /metrics (HTTP is off by \
      default). For `member keys`: the HTTP address of a running member to query.
      """, valueName: "HOST:PORT"))
  var http: String?
}

struct MemberOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "Name of this member: 1 to 64 letters, digits, dots, underscores or hyphens. Required.",
      valueName: "NAME"))
  var id: String?

  @Option(
    help: ArgumentHelp(
      "Address to listen on for gossip over UDP and TCP. Port 0 selects a free port.",
      valueName: "HOST:PORT"))
  var bind = "127.0.0.1:8421"

  @Option(
    help: ArgumentHelp(
      """
      Address at which other members reach this one, if it differs from --bind. Required when \
      binding to 0.0.0.0 or [::].
      """,
      valueName: "HOST:PORT"))
  var advertise: String?

  @Option(
    parsing: .singleValue,
    help: ArgumentHelp(
      """
      Address of any existing member. Can be repeated. This member retries until it has joined, \
      and resolves host names on each attempt.
      """, valueName: "HOST:PORT"))
  var join: [String] = []

  @Option(
    help: ArgumentHelp(
      """
      Directory in which this member saves its generation and peer addresses across restarts. Each \
      member needs its own directory.
      """,
      valueName: "DIR"))
  var state: String?

  @Option(
    help: ArgumentHelp(
      "Cluster name. Messages from members with a different label are rejected.", valueName: "LABEL"
    ))
  var label = ""

  @Option(
    parsing: .singleValue,
    help: ArgumentHelp(
      "Metadata to announce to other members, up to 512 bytes in total. Can be repeated.",
      valueName: "NAME=VALUE"))
  var metadata: [String] = []

  @Option(
    help: ArgumentHelp(
      "File with additional metadata as NAME=VALUE lines. Reloaded on SIGHUP.", valueName: "FILE"))
  var metadataFile: String?

  @Option(help: ArgumentHelp("Format of the log on standard error.", valueName: "human|json"))
  var logFormat = LogFormat.human

  @Option(
    help: ArgumentHelp(
      """
      Simulate an unreliable network for testing: loss=0.3,delay=5ms..20ms,seed=7,from=10s,until=70s
      """,
      valueName: "SPEC", visibility: .hidden))
  var impair: String?
}

extension LogFormat: ExpressibleByArgument {}

/// An invalid flag, and a suggested fix.
struct FlagError: Error, Equatable, CustomStringConvertible {
  var flag: String
  var reason: String
  var hint: String
  var description: String { "\(flag): \(reason). \(hint)" }
}

/// The parsed and validated flags.
struct MemberSettings {
  var id: MemberID
  var bind: ListenAddress
  var advertise: ListenAddress?
  var join: [JoinTarget]
  var metadata: [(name: String, value: String)]
  var http: ListenAddress?
  var impairment: Impairment?

  init(_ options: MemberOptions, http: String?) throws(FlagError) {
    guard let text = options.id else {
      throw FlagError(
        flag: "--id", reason: "a unique member name is required",
        hint: "Use a name that stays the same across restarts, such as --id n1.")
    }
    guard let id = MemberID(text) else {
      throw FlagError(
        flag: "--id", reason: "\"\(text)\" is not a valid member name",
        hint: "Use 1 to 64 letters, digits, dots, underscores or hyphens.")
    }
    self.id = id
    bind = try Self.address("--bind", options.bind)
    advertise = try options.advertise.map { text throws(FlagError) in
      try Self.address("--advertise", text)
    }
    join = []
    for text in options.join {
      let address = try Self.address("--join", text)
      guard let target = JoinTarget(host: address.host, port: address.port) else {
        throw FlagError(
          flag: "--join", reason: "\(text) must have a port other than 0",
          hint: "Specify the port that the other member listens on.")
      }
      join.append(target)
    }
    metadata = []
    for text in options.metadata { metadata.append(try Self.pair("--metadata", text)) }
    self.http = try http.map { text throws(FlagError) in try Self.address("--http", text) }
    impairment = try options.impair.map { text throws(FlagError) in
      guard let impairment = Impairment(text) else {
        throw FlagError(
          flag: "--impair", reason: "\"\(text)\" is not a valid specification",
          hint: "Use the format loss=0.3,delay=5ms..20ms,seed=7,from=10s,until=70s.")
      }
      return impairment
    }
  }

  private static func address(_ flag: String, _ text: String) throws(FlagError) -> ListenAddress {
    guard let address = ListenAddress(text) else {
      throw FlagError(
        flag: flag, reason: "\"\(text)\" is not a valid HOST:PORT address",
        hint: "Use an address such as 127.0.0.1:8421, node7.example:8421 or [::1]:8421.")
    }
    return address
  }

  private static func pair(
    _ flag: String, _ text: some StringProtocol
  ) throws(FlagError) -> (name: String, value: String) {
    guard let sign = text.firstIndex(of: "=") else {
      throw FlagError(
        flag: flag, reason: "\"\(text)\" is not in the format NAME=VALUE",
        hint: "Use a pair such as zone=b.")
    }
    return (String(text[..<sign]), String(text[text.index(after: sign)...]))
  }

  /// Merges the metadata from the flags and the file. A flag overrides the same name in the file.
  static func metadata(
    _ flags: [(name: String, value: String)], file: String?
  ) throws(FlagError) -> Metadata {
    var pairs = flags
    if let file {
      switch Environment.text(of: file, bytesMax: 64 << 10) {
      case .failure(let problem):
        throw FlagError(
          flag: "--metadata-file", reason: "cannot read \(file): \(problem)",
          hint: "Check the path and the file's permissions.")
      case .success(let text):
        for line in text.split(whereSeparator: \.isNewline) {
          let line = line.drop { $0.isWhitespace }
          if line.isEmpty || line.hasPrefix("#") { continue }
          let pair = try pair("--metadata-file", line)
          if !flags.contains(where: { $0.name == pair.name }) { pairs.append(pair) }
        }
      }
    }
    do throws(MetadataError) {
      return try Metadata(pairs: pairs)
    } catch {
      let (reason, hint) =
        switch error {
        case .invalidName(let name):
          (
            "\"\(name)\" is not a valid metadata name",
            "Use 1 to 64 letters, digits, dots, underscores or hyphens."
          )
        case .repeatedName(let name):
          ("\(name) is specified more than once", "Specify each name only once.")
        case .tooLarge(let bytes, let bytesMax):
          (
            "the names and values total \(bytes) bytes, but the limit is \(bytesMax)",
            "Shorten the metadata, or store large values elsewhere and announce their location."
          )
        }
      throw FlagError(flag: "--metadata", reason: reason, hint: hint)
    }
  }
}

extension Impairment {
  /// Parses "loss=0.3,delay=5ms..20ms,seed=7,from=10s,until=70s". Each part can occur at most once.
  init?(_ text: String) {
    var parts: [Substring: Substring] = [:]
    for part in text.split(separator: ",") {
      guard let sign = part.firstIndex(of: "="),
        ["loss", "delay", "seed", "from", "until"].contains(part[..<sign]),
        parts.updateValue(part[part.index(after: sign)...], forKey: part[..<sign]) == nil
      else { return nil }
    }
    guard let loss = Double(parts["loss"] ?? "0"), 0...1 ~= loss,
      let seed = UInt64(parts["seed"] ?? "1"),
      let from = DurationText.parse(String(parts["from"] ?? "0s")),
      let until = DurationText.parse(String(parts["until"] ?? "36500d")), from <= until
    else { return nil }
    let delay = String(parts["delay"] ?? "0ms")
    let bounds = delay.split(separator: ".", omittingEmptySubsequences: true)
    guard let least = bounds.first.flatMap({ DurationText.parse(String($0)) }),
      let most = bounds.last.flatMap({ DurationText.parse(String($0)) }),
      bounds.count <= 2, least <= most, most <= .seconds(60)
    else { return nil }
    self.init(seed: seed, loss: loss, delay: least...most, window: from..<until)
  }
}
