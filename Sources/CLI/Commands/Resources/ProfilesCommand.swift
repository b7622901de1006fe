// `millrace profiles`: lists, saves and deletes profiles.
import ArgumentParser
import Glibc
import Wire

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

  @Flag(help: "Print the list as JSON.") var json = false

  func execute() throws(CommandError) {
    let profiles = try Profiles.read()
    if json {
      let items = profiles.members.map { name, profile -> JSONValue in
        [
          "name": .string(name), "url": profile["url"] ?? .null,
          "has_token": .bool(profile["token"]?.asString != nil),
        ]
      }
      let page: JSONValue = ["items": .array(items), "next_page_token": nil]
      return Terminal.output.write(json: Array(page.text().utf8))
    }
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
      """, aliases: ["create", "change", "update"])

  @Argument(help: "Profile name.") var name: String
  @Option(help: ArgumentHelp("Server URL.", valueName: "URL")) var url: String?
  @Option(help: ArgumentHelp("Access token. Use @PATH to read it from a file.", valueName: "TOKEN"))
  var token: String?
  @OptionGroup var tls: TLSOptions

  func execute() throws(CommandError) {
    let url = try self.url.map { text throws(CommandError) in
      try ServerEndpoint.checked(url: text, from: "--url")
    }
    var token = try self.token.map { text throws(CommandError) in try ServerOptions.token(text) }
    if token == nil, let variable = EnvironmentVariables["MILLRACE_TOKEN"] {
      token = try ServerEndpoint.checked(token: variable, from: "MILLRACE_TOKEN")
    }
    if token == nil, isatty(STDIN_FILENO) == 1,
      let line = Self.readSecret("Token (leave empty for none): ")
    {
      token = line.isEmpty ? nil : try ServerEndpoint.checked(token: line, from: "the token")
    }
    let files = [
      ("cacert", tls.cacert), ("client_cert", tls.clientCert), ("client_key", tls.clientKey),
    ]
    try Profiles.change { members throws(CommandError) in
      var profile = members[name]?.asObject ?? JSONObject()
      let before = profile["url"]?.asString
      guard let now = url ?? before else {
        throw CommandError("--url is required to create a profile", code: ExitCodes.usage)
      }
      profile["url"] = .string(now)
      // A token must not be sent to a different server.
      if let before, before != now { profile["token"] = .none }
      if let token { profile["token"] = .string(token) }
      for case (let name, let path?) in files {
        profile[name] = .string(SmallFile.absolutePath(path))
      }
      members[name] = .object(profile)
    }
  }

  /// Reads a line without echoing it.
  private static func readSecret(_ question: String) -> String? {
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
}

struct ProfilesDelete: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "delete", abstract: "Delete a profile.", aliases: ["rm"])

  @Argument(help: "Profile name.") var name: String
  @OptionGroup var confirmation: ConfirmationOptions

  func execute() throws(CommandError) {
    try confirmation.confirm("Delete profile \"\(name)\" and its saved token?")
    try Profiles.change { members throws(CommandError) in
      guard members[name] != nil else {
        throw CommandError("profile \"\(name)\" does not exist", code: ExitCodes.absent)
      }
      members[name] = .none
    }
  }
}
