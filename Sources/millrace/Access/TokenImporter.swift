// Imports the tokens that are created outside the server, by `millrace tokens create` or in the admin token file.
import Engine
import Glibc
import Logging
import Synchronization
import Wire

/// Polls the data directory's `new-tokens` folder twice a second on a dedicated thread. The files need no
/// authentication, because any user who can write there already has full access to the data.
final class TokenImporter: Sendable {
  static let folder = "new-tokens"
  /// The suffix of the file that explains why a token was rejected. Token names cannot contain a space.
  static let rejectedSuffix = " refused"
  static let unfinished = " new"
  private static let interval = Duration.milliseconds(500)
  private static let fileBytesMax = 64 << 10

  private let configuration: Configuration
  private let engine: Engine
  private let logger: Logger
  private let onActivated: @Sendable (String) -> Void
  private let thread = ThreadExecutor(name: "tokens")
  private let isClosed = Atomic<Bool>(false)

  /// - Parameter onActivated: Receives the name of each token that is activated.
  init(
    of configuration: Configuration, _ engine: Engine, logger: Logger,
    onActivated: @escaping @Sendable (String) -> Void
  ) {
    self.onActivated = onActivated
    self.configuration = configuration
    self.engine = engine
    self.logger = logger
  }

  private var folder: String { "\(configuration.data)/\(Self.folder)" }

  /// Imports the existing tokens. Fails if the listen address requires authentication and none is configured.
  func open() async throws(StartFailure) {
    try readOperatorFile()
    await importAll()
    if configuration.createFirstToken, configuration.needsTokens, !configuration.signed.isOn,
      !engine.requiresAuthentication
    {
      try writeFirstToken()
      await importAll()
    }
    if configuration.signed.isOn || configuration.adminTokenFile != nil {
      await withCheckedContinuation { continuation in
        rememberAuthentication { continuation.resume() }
      }
    } else if !engine.hasTokens, configuration.needsTokens {
      thread.stop()
      throw StartFailure(notToListenOn: configuration.listen, data: configuration.data)
    } else if !engine.hasTokens, engine.requiresAuthentication {
      logger.error(
        """
        this store requires authentication, but the server has no token, admin-token-file or JWT \
        settings, so it rejects all clients; restore those settings, or run `millrace tokens create`
        """)
    }
    schedulePoll()
  }

  private func importAll() async {
    await withCheckedContinuation { continuation in
      thread.execute { [self] in poll { continuation.resume() } }
    }
  }

  /// Calls `then` after the first attempt. These credentials are not in the store, so a start without their settings
  /// must find that they existed.
  private func rememberAuthentication(then: @escaping @Sendable () -> Void = {}) {
    let finish: @Sendable (_ isStored: Bool) -> Void = { [self] isStored in
      then()
      guard !isStored, !isClosed.load(ordering: .acquiring) else { return }
      thread.schedule(after: Self.interval) { [weak self] in self?.rememberAuthentication() }
    }
    // The previous release would refuse a catalog with the flag.
    guard engine.upgrade?.allowsRollback != true else { return finish(false) }
    engine.catalog.layout.set(.authentication, on: thread) { finish($0 == nil) }
  }

  /// The secret is stored first, so that no crash leaves a token whose secret is lost.
  private func writeFirstToken() throws(StartFailure) {
    let (secret, path) = (TokenSecret.generate(), "\(configuration.data)/admin-token")
    let seed = TokenSeed(
      "admin", .everything, expiresAt: nil, hash: secret.hash, createdAt: SystemTime().now)
    mkdir(folder, 0o700)
    do throws(FileFault) {
      try SmallFile.replace(path, with: (secret.text + "\n").utf8, mode: 0o600)
      try SmallFile.replace(
        "\(folder)/\(seed.name)", with: seed.encoded, mode: 0o600, suffix: Self.unfinished)
    } catch {
      thread.stop()
      throw StartFailure(
        reason: "cannot write the first token to \(configuration.data): \(error)",
        hint: "Check the free space and the permissions of the data directory.")
    }
    logger.notice("created the token admin; its secret is in \(path)")
  }

  func close() {
    isClosed.store(true, ordering: .releasing)
    thread.stop()
  }

  private func schedulePoll() {
    thread.schedule(after: Self.interval) { [weak self] in
      guard let self, !isClosed.load(ordering: .acquiring) else { return }
      poll { self.schedulePoll() }
    }
  }

  /// Calls `then` on `thread` once every file has been processed.
  private func poll(then: @escaping @Sendable () -> Void) {
    guard let directory = opendir(folder) else { return then() }
    defer { closedir(directory) }
    var names: [String] = []
    while let entry = readdir(directory) {
      let name = withUnsafePointer(to: &entry.pointee.d_name) {
        String(cString: UnsafeRawPointer($0).assumingMemoryBound(to: CChar.self))
      }
      if ResourceName.isValid(name) { names.append(name) }
    }
    importTokens(names[...], then: then)
  }

  private func importTokens(_ names: ArraySlice<String>, then: @escaping @Sendable () -> Void) {
    guard let name = names.first else { return then() }
    let seed: TokenSeed
    do {
      seed = try TokenSeed(
        name: name,
        decoding: try SmallFile.read("\(folder)/\(name)", bytesMax: Self.fileBytesMax))
    } catch {
      end(name, rejection: "\(error)")
      return importTokens(names.dropFirst(), then: then)
    }
    engine.adopt(seed, on: thread) { [self] error in
      switch error {
      case nil: end(name, rejection: nil)
      case .alreadyExists: end(name, rejection: "a token with this name already exists")
      // Keep the file, so that the next poll retries it.
      case let error?:
        logger.warning(
          "could not activate a new token; retrying",
          metadata: ["token": "\(name)", "reason": "\(error)"])
      }
      importTokens(names.dropFirst(), then: then)
    }
  }

  private func end(_ name: String, rejection: String?) {
    let path = "\(folder)/\(name)"
    if let rejection {
      logger.error(
        "rejected a new token", metadata: ["token": "\(name)", "reason": "\(rejection)"])
      try? SmallFile.replace(path + Self.rejectedSuffix, with: rejection.utf8, mode: 0o600)
    } else {
      logger.notice("activated a new token", metadata: ["token": "\(name)"])
      onActivated(name)
    }
    unlink(path)
  }

  // MARK: Admin token file

  private func readOperatorFile() throws(StartFailure) {
    guard let path = configuration.adminTokenFile else { return }
    func failure(_ reason: String) -> StartFailure {
      StartFailure(
        reason: "--admin-token-file: \(path) \(reason)",
        hint:
          "Each line must be a token of at least \(TokenSecret.foreignBytesMin) printable ASCII "
          + "characters, without spaces.",
        code: EX_CONFIG)
    }
    let bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(path, bytesMax: Self.fileBytesMax)
    } catch {
      throw failure("cannot be read: \(error)")
    }
    let secrets = SmallFile.lines(of: bytes).map(\.text)
    guard !secrets.isEmpty else { throw failure("contains no token") }
    guard
      secrets.allSatisfy({
        $0.utf8.count >= TokenSecret.foreignBytesMin
          && $0.utf8.allSatisfy { (33...126).contains($0) }
      })
    else { throw failure("contains a token that is too short or has invalid characters") }
    engine.setOperatorTokens(secrets.map { TokenSecret.hash(of: $0) }, from: "admin-token-file")
  }

  /// Reloads the admin token file. If that fails, the previous tokens remain valid.
  func reload() {
    do throws(StartFailure) { try readOperatorFile() } catch { logger.error("\(error)") }
  }
}

extension StartFailure {
  fileprivate init(notToListenOn address: ListenAddress, data: String) {
    reason = """
      --listen: \(address) is reachable from other machines, but authentication is not configured, \
      so any client could read, write and delete all data
      """
    hint = """
      Create the first token, then start the server again:
        millrace tokens create --data \(data) --scope admin
      Alternatively, provide a token with --admin-token-file, or enable JWT authentication with \
      --jwt-keys-url. To run without authentication on a trusted network, add --insecure.
      """
    code = EX_CONFIG
  }
}
