// `millrace tokens create`: creates a token over HTTP, or directly in the data directory or the cluster's store.
import ArgumentParser
import CLI
import Engine
import Glibc
import Wire

struct TokensCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "tokens", abstract: "Create, list, change and delete access tokens.",
    discussion: """
      Create the first token locally, as a user with write access to the server's data directory. \
      You can then create more tokens over HTTP, using a token with the scope `admin`:

        millrace tokens create --data /var/lib/millrace --scope admin
        millrace tokens create --profile prod --scope streams:append:orders
        millrace tokens list
      """,
    subcommands: [TokensCreate.self] + ClientCommands.tokens,
    defaultSubcommand: ClientCommands.tokens[0])
}

struct TokensCreate: AsyncParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "create", abstract: "Create a token and print its secret.",
    discussion: """
      This command can create the token in two ways.

      Directly in the server's storage: use --data or --store. You need write access to the \
      storage, but no existing token. The server can be running or stopped.

      Over HTTP: set --url, --profile, MILLRACE_URL or MILLRACE_PROFILE, or have a profile named \
      "default". --data, --store, MILLRACE_DATA and MILLRACE_STORE take precedence over \
      MILLRACE_URL, MILLRACE_PROFILE and the default profile.

      If nothing selects a server or a store, the command uses the data directory ./data, unless \
      no server is running there and one responds at http://localhost:8420. It then creates the \
      token on that server if you have set --token or MILLRACE_TOKEN, and fails otherwise. It \
      reports on standard error where it created the token.

      Exit codes: 0 the token was created and its secret printed on standard output; 1 the token \
      was not created; 64 invalid arguments; 78 invalid settings. Over HTTP, also: 2 server \
      unreachable or unavailable; 4 authentication failed or permission denied.

      Examples:
        millrace tokens create --data /var/lib/millrace --scope admin
        millrace tokens create --scope 'streams:read:orders.*' --expire-after 30d
        millrace tokens create ci --profile prod --scope 'streams:append:orders'
        MILLRACE_STORE=nats://nats-1/prod millrace tokens create --scope admin
      """)

  @Argument(help: "Token name. By default, a random name is generated.") var name: String?
  @Option(help: .setting("data")) var data: String?
  @Option(
    help: ArgumentHelp(
      "URL of the cluster's store, as passed to `serve --store`. Defaults to MILLRACE_STORE.",
      valueName: "nats://HOST:PORT,…/NAME"))
  var store: String?
  @Option(
    parsing: .singleValue,
    help: ArgumentHelp("Scope to grant. Can be repeated.", valueName: "SCOPE"))
  var scope: [String]
  @Option(
    help: ArgumentHelp("Token name, as an alternative to the NAME argument.", valueName: "NAME"))
  var id: String?
  @Option(
    help: ArgumentHelp(
      "Time from now until the token expires, such as 30d. By default, the token never expires.",
      valueName: "DURATION")) var expireAfter: String?
  @Flag(help: "Print the token and its secret as JSON.") var json = false
  @OptionGroup(title: "NATS connection") var storeAccess: SettingFlags<NATSConnectionSettings>
  @OptionGroup(title: "Server (to create the token over HTTP)") var serverOptions: ServerOptions

  func validate() throws {
    if name != nil, id != nil {
      throw ValidationError("Specify the token name only once, as NAME or with --id.")
    }
    if serverOptions.isGiven, data != nil || store != nil {
      throw ValidationError("--url and --profile cannot be combined with --data or --store.")
    }
  }

  /// Whether to create the token over HTTP. --url and --profile always select HTTP. A server from the environment or
  /// the default profile is used only if no flag or variable selects a data directory or store.
  /// - Throws: if nothing selects a place, and the server at the default URL would not know a token in ./data.
  private func isOverHTTP() throws(ExitCode) -> Bool {
    if serverOptions.isGiven { return true }
    let storageVariables = ["data", "store"].map { Setting.named($0).environmentName }
    guard data == nil, store == nil, storageVariables.allSatisfy({ Environment.all[$0] == nil })
    else { return false }
    if serverOptions.namesServer { return true }
    let directory = Configuration().data
    guard !isRunning(in: directory), let url = ServerOptions.runningDefaultServer() else {
      return false
    }
    if serverOptions.hasToken { return true }
    // The user may be preparing a second server, and a first token would turn authentication on for the running one.
    Console.error(
      """
      millrace: no token was created, because the server at \(url) does not use the data directory \
      \(directory). To create a token for that server, pass its directory with --data, or use \
      --url \(url). To prepare another server, use --data \(directory).

      """)
    throw ExitCode(EXIT_FAILURE)
  }

  func run() async throws {
    let scopes = try scope.map { text throws(ValidationError) in
      guard let scope = Scope(text) else {
        let names = Rights.words.map { $0.isNamed ? "\($0.word):NAME" : $0.word }
        throw ValidationError(
          "\"\(text)\" is not a valid scope. Valid scopes: \(names.joined(separator: ", ")). "
            + "NAME may end with *."
        )
      }
      return scope
    }
    let name = name ?? id ?? "token-\(TokenSecret.generate().text.suffix(8))"
    guard ResourceName.isValid(name) else {
      throw ValidationError("Invalid token name. \(ResourceName.rule)")
    }
    if try isOverHTTP() {
      for (setting, _) in storeAccess.given {
        Messages.warning("--\(setting) is ignored, because the token is created over HTTP")
      }
      return try ClientCommands.createToken(
        name, scopes: scope, expireAfter: expireAfter, json: json, at: serverOptions)
    }
    serverOptions.warnUnused(because: "the token is created directly in the server's storage")
    var lifetime: Duration?
    if let expireAfter {
      guard let time = DurationArgument.parse(expireAfter), time > .zero else {
        throw ValidationError("--expire-after must be a duration such as 12h or 30d.")
      }
      lifetime = time
    }
    let secret = TokenSecret.generate()
    let now = SystemTime().now
    let expiresAt = lifetime.map { now + $0 }
    let seed = TokenSeed(
      name, Scopes(scopes), expiresAt: expiresAt, hash: secret.hash, createdAt: now)
    let configuration = try settings()
    do throws(StartFailure) {
      switch configuration.storeLocation {
      case .file: try writeForImport(seed, in: configuration.data)
      case .nats(let location): try await write(seed, to: location, configuration)
      }
    } catch {
      Console.error("millrace: \(error)\n")
      throw ExitCode(EXIT_FAILURE)
    }
    let token: JSONValue = [
      "id": .string(name), "scopes": .array(scope.map(JSONValue.string)),
      "expires_at": expiresAt.map { .string(RFC3339.text($0)) } ?? .null,
      "created_at": .string(RFC3339.text(now)), "secret": .string(secret.text),
    ]
    Console.output((json ? token.text() : secret.text) + "\n")
  }

  private func settings() throws(ExitCode) -> Configuration {
    let names = ["data", "store", "store-credentials", "store-ca", "store-replicas"]
      .map { Setting.named($0).environmentName }
    var environment = Environment.all.filter { names.contains($0.key) }
    // An explicit --data overrides MILLRACE_STORE.
    if data != nil { environment["MILLRACE_STORE"] = nil }
    do throws(SettingErrors) {
      var flags = SettingLayer.flags(storeAccess.given)
      if let data { flags.texts["data"] = (data, "--data") }
      if let store { flags.texts["store"] = (store, "--store") }
      return try Configuration(layers: [flags, .environment(environment)])
    } catch {
      for problem in error.errors { Console.error("millrace: \(problem)\n") }
      throw ExitCode(EX_CONFIG)
    }
  }

  // MARK: Standalone server

  /// Writes the token to the server's `new-tokens` folder. If the server is running, waits for it to load the token.
  private func writeForImport(_ seed: TokenSeed, in data: String) throws(StartFailure) {
    do {
      // The server reports a catalog that is missing or unreadable.
      let counters = try? SQLiteMeta.list(StoreFormat.bucket, at: "\(data)/catalog.db")
      _ = try StoreFormat.find(in: counters ?? [])
    } catch {
      throw StartFailure(error, data: data)
    }
    let folder = "\(data)/\(TokenImporter.folder)"
    let path = "\(folder)/\(seed.name)"
    for directory in [data, folder] { mkdir(directory, 0o700) }
    do throws(FileFault) {
      try SmallFile.replace(path, with: seed.encoded, mode: 0o600, suffix: TokenImporter.unfinished)
    } catch {
      throw StartFailure(
        reason: "cannot write \(path): \(error)",
        hint: "Run this command as the user that runs the server.")
    }
    // The server must own the files even if root created them.
    var owner = stat()
    if stat(data, &owner) == 0 {
      for created in [folder, path] { _ = chown(created, owner.st_uid, owner.st_gid) }
    }
    let directory = realpath(data, nil)
    defer { free(directory) }
    let location = "in the data directory \(directory.map { String(cString: $0) } ?? data)"
    guard isRunning(in: data) else {
      return Console.error(
        "Token \(seed.name) was created \(location). No server is running there, so it becomes "
          + "valid when the server next starts.\n")
    }
    for _ in 0..<150 where access(path, F_OK) == 0 { usleep(100_000) }
    let rejectionPath = path + TokenImporter.rejectedSuffix
    if let reason = try? SmallFile.read(rejectionPath, bytesMax: 4096) {
      unlink(rejectionPath)
      throw StartFailure(
        reason: "cannot create the token \"\(seed.name)\": "
          + String(decoding: reason, as: UTF8.self),
        hint: "Choose another name, or omit the name to generate one.")
    }
    guard access(path, F_OK) != 0 else {
      return Console.error(
        "Token \(seed.name) was created \(location), but the server has not loaded it yet. It "
          + "becomes valid as soon as the server loads it.\n")
    }
    Console.error("Token \(seed.name) was created and is now valid \(location).\n")
  }

  /// Whether a process holds the lock of the data directory.
  private func isRunning(in data: String) -> Bool {
    let lock = open("\(data)/lock", O_RDONLY | O_CLOEXEC)
    guard lock >= 0 else { return false }
    defer { close(lock) }
    return flock(lock, LOCK_SH | LOCK_NB) != 0
  }

  // MARK: Cluster

  private func write(
    _ seed: TokenSeed, to location: NATSLocation, _ configuration: Configuration
  ) async throws(StartFailure) {
    let logs = try configuration.connect(to: location)
    let thread = ThreadExecutor(name: "catalog")
    var random = SystemRandomNumberGenerator()
    let names = Random(seed: random.next())
    let error: CatalogLoadError? = await withCheckedContinuation { continuation in
      JetStreamMeta.open(logs, on: thread, random: names) { opened in
        switch opened {
        case .failure(let error): continuation.resume(returning: .store(error))
        case .success(let meta):
          let finish: @Sendable (CatalogLoadError?) -> Void = { error in
            meta.close { continuation.resume(returning: error) }
          }
          do throws(CatalogLoadError) { _ = try Migrations(for: meta) } catch {
            return finish(error)
          }
          seed.store(in: meta, on: thread) { finish($0.map(CatalogLoadError.store)) }
        }
      }
    }
    logs.close()
    thread.stop()
    guard let error else {
      return Console.error(
        "Token \(seed.name) was created and is valid on every node of the cluster "
          + "\(location.name).\n"
      )
    }
    if case .newerFormat(let version) = error { throw .newerFormat(version) }
    throw StartFailure(
      reason: "cannot save the token: \(error)",
      hint:
        "If a token with this name already exists, choose another name. Otherwise, check the "
        + "logs of the NATS servers.")
  }
}
