// `millrace profiles`: named servers and tokens, stored in a file that only its owner can read.
import ArgumentParser
import Glibc
import Wire

/// The contents of `$XDG_CONFIG_HOME/millrace/profiles.json`, which maps each name to `{"url": …, "token": …}`.
struct Profiles {
  private static let bytesMax = 1 << 20
  static let standardName = "default"

  let path: String
  var members: JSONObject

  static var path: String {
    let home = Variables["HOME"] ?? "."
    return (Variables["XDG_CONFIG_HOME"] ?? "\(home)/.config") + "/millrace/profiles.json"
  }

  static func read() throws(Fault) -> Profiles {
    let path = path
    let bytes: [UInt8]
    do throws(PrivateFileFault) {
      bytes = try SmallFile.readPrivate(path, bytesMax: bytesMax)
    } catch {
      switch error {
      case .file(.system(_, ENOENT)), .file(.system(_, ENOTDIR)):
        return Profiles(path: path, members: [:])
      case .file(let fault):
        throw Fault("cannot read \(path): \(fault.words)", code: ExitCodes.configuration)
      case .exposed:
        throw Fault(
          "\(path) contains tokens, but other users have access to it",
          remedy: "Restrict its permissions: chmod 600 '\(path)'",
          code: ExitCodes.configuration)
      }
    }
    let document = JSONValue.parsing(bytes)
    guard let members = document?.asObject, members.allSatisfy({ $0.value["url"]?.asString != nil })
    else {
      throw Fault(
        "\(path) is not a valid profiles file",
        remedy:
          "Fix the file, or delete it and recreate the profiles with `millrace profiles set`.",
        code: ExitCodes.configuration)
    }
    return Profiles(path: path, members: members)
  }

  /// The profile that is used when no flag or variable selects a server.
  var standard: Server? { members[Self.standardName].map(Self.server) }

  func server(_ name: String) throws(Fault) -> Server {
    if let profile = members[name] { return Self.server(profile) }
    let meant = Spelling.nearest(to: name, among: members.names).map { "Did you mean \"\($0)\"?" }
    throw Fault(
      "profile \"\(name)\" does not exist",
      remedy: meant ?? "Create it with: millrace profiles set \(name) --url URL",
      code: ExitCodes.configuration)
  }

  private static func server(_ profile: JSONValue) -> Server {
    var server = Server()
    server.url = profile["url"]?.asString ?? server.url
    server.token = profile["token"]?.asString
    server.authorities = profile["cacert"]?.asString
    server.certificate = profile["client_cert"]?.asString
    server.key = profile["client_key"]?.asString
    return server
  }

  /// Reads, changes and replaces the file while holding its lock.
  static func change(_ body: (inout JSONObject) throws(Fault) -> Void) throws(Fault) {
    let path = path
    makeDirectories(above: path)
    try SmallFile.whileLocked(path) { () throws(Fault) in
      var profiles = try read()
      try body(&profiles.members)
      do throws(FileFault) {
        let text = JSONValue.object(profiles.members).text() + "\n"
        try SmallFile.replace(path, with: text.utf8, mode: 0o600)
      } catch {
        throw Fault("cannot write \(path): \(error.words)", code: ExitCodes.configuration)
      }
    }
  }

  /// Creates the missing parent directories of `path`, accessible only to the user.
  static func makeDirectories(above path: String) {
    var end = path.startIndex
    while let slash = path[path.index(after: end)...].firstIndex(of: "/") {
      mkdir(String(path[..<slash]), 0o700)
      end = slash
    }
  }
}

// MARK: - Command

struct ProfilesCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "profiles", abstract: "Save server URLs and tokens as named profiles.",
    discussion: """
      Profiles are stored in ~/.config/millrace/profiles.json (or under XDG_CONFIG_HOME), which \
      only your user can read. Select a profile with --profile or MILLRACE_PROFILE. If you specify \
      neither a profile nor a URL, commands use the profile named "default".

        millrace profiles set staging --url https://staging.example.com
        millrace streams list --profile staging
      """,
    subcommands: [ProfilesList.self, ProfilesSet.self, ProfilesDelete.self],
    defaultSubcommand: ProfilesList.self)
}

struct ProfilesList: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "list", abstract: "List the profiles. Tokens are not shown.", aliases: ["ls"])

  func act() throws(Fault) {
    let profiles = try Profiles.read()
    var table = Table(["NAME", "URL", "TOKEN"])
    for (name, profile) in profiles.members {
      table.add([name, profile["url"]?.asString ?? "", profile["token"] == nil ? "no" : "yes"])
    }
    table.write()
  }
}

struct ProfilesSet: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "set", abstract: "Create a profile, or update the specified fields of a profile.",
    discussion: """
      On a terminal, the command prompts for the token unless --token or MILLRACE_TOKEN is set. \
      Leave the prompt empty if you do not need a token.

        millrace profiles set default --url http://localhost:8420
        millrace profiles set prod --url https://example.com --token @prod.token
      """, aliases: ["update"])

  @Argument(help: "Profile name.") var name: String
  @Option(help: ArgumentHelp("Server URL.", valueName: "URL")) var url: String?
  @Option(help: ArgumentHelp("Access token. Use @PATH to read it from a file.", valueName: "TOKEN"))
  var token: String?
  @Option(
    help: ArgumentHelp(
      "CA certificates (PEM) to trust when verifying the server.", valueName: "PATH"))
  var cacert: String?
  @Option(
    help: ArgumentHelp(
      "Client certificate (PEM), for servers that require mutual TLS.", valueName: "PATH"))
  var clientCert: String?
  @Option(help: ArgumentHelp("Private key (PEM) of the client certificate.", valueName: "PATH"))
  var clientKey: String?

  func act() throws(Fault) {
    let url = try self.url.map { text throws(Fault) in try Server.checked(url: text, from: "--url")
    }
    var token = try self.token.map { text throws(Fault) in try ServerOptions.token(text) }
    if token == nil, let variable = Variables["MILLRACE_TOKEN"] {
      token = try Server.checked(token: variable, from: "MILLRACE_TOKEN")
    }
    if token == nil, isatty(STDIN_FILENO) == 1,
      let line = Self.ask("Token (leave empty for none): ")
    {
      token = line.isEmpty ? nil : try Server.checked(token: line, from: "the token")
    }
    let files = [
      ("cacert", cacert), ("client_cert", clientCert), ("client_key", clientKey),
    ]
    try Profiles.change { members throws(Fault) in
      var profile = members[name]?.asObject ?? JSONObject()
      let before = profile["url"]?.asString
      guard let now = url ?? before else {
        throw Fault("--url is required to create a profile", code: ExitCodes.usage)
      }
      profile["url"] = .string(now)
      // A token must not be sent to a different server.
      if let before, before != now { profile["token"] = .none }
      if let token { profile["token"] = .string(token) }
      for case (let name, let path?) in files { profile[name] = .string(Self.absolute(path)) }
      members[name] = .object(profile)
    }
  }

  /// Reads a line without echoing it.
  private static func ask(_ question: String) -> String? {
    var before = termios()
    guard tcgetattr(STDIN_FILENO, &before) == 0 else { return nil }
    var hidden = before
    hidden.c_lflag &= ~tcflag_t(ECHO)
    // Echo is turned off before the prompt, so that input typed immediately is hidden too.
    tcsetattr(STDIN_FILENO, TCSAFLUSH, &hidden)
    Terminal.error.write(question)
    defer {
      tcsetattr(STDIN_FILENO, TCSAFLUSH, &before)
      Terminal.error.write("\n")
    }
    return readLine()
  }

  private static func absolute(_ path: String) -> String {
    guard let whole = realpath(path, nil) else { return path }
    defer { free(whole) }
    return String(cString: whole)
  }
}

struct ProfilesDelete: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "delete", abstract: "Delete a profile.", aliases: ["rm"])

  @Argument(help: "Profile name.") var name: String
  @OptionGroup var confirmation: ConfirmationOptions

  func act() throws(Fault) {
    try confirmation.confirm("Delete profile \"\(name)\" and its saved token?")
    try Profiles.change { members throws(Fault) in
      guard members[name] != nil else {
        throw Fault("profile \"\(name)\" does not exist", code: ExitCodes.absent)
      }
      members[name] = .none
    }
  }
}
