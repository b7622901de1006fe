// `millrace backup`: downloads a backup of a running server to a file or pipe.
import ArgumentParser
import Glibc
import Wire

struct BackupCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "backup", abstract: "Back up a running server or cluster.",
    discussion: """
      The backup is a consistent snapshot of all data, and the server keeps running while it is \
      taken. FILE is created or replaced only when the backup is complete and the server has \
      verified all checksums. A symbolic link is followed, and a pipe or device is written \
      directly. The backup contains secrets, so store it securely. If \
      authentication is enabled, this command requires a token with the scope `admin`.

        millrace backup millrace.tar
        millrace backup - | zstd > millrace.tar.zst
        millrace restore millrace.tar --data ./copy

      \(ExitCodes.help)
      """)

  @Argument(help: ArgumentHelp("Output file, or - for standard output.")) var file: String
  @Flag(help: "Complete the backup even if it contains corrupt data.") var allowCorrupt = false
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func execute() throws(CommandError) {
    let server = try serverOptions.server()
    if [".gz", ".tgz", ".zst", ".xz", ".bz2", ".lz4", ".zip"].contains(where: file.hasSuffix) {
      Messages.warning(
        "\(file) will not be compressed; use `millrace backup - | gzip > FILE`"
      )
    }
    let (descriptor, target) = try openOutput()
    defer { close(descriptor) }
    guard isatty(descriptor) != 1 else {
      throw CommandError(
        "cannot write a binary backup to a terminal",
        hint: "Specify a file name, or redirect standard output.", code: ExitCodes.usage)
    }
    var writeError: CInt?
    do throws(CommandError) {
      try download(Client(server)) { chunk in
        writeError = Terminal.write(chunk, to: descriptor)
        return writeError == nil
      }
      if writeError == EPIPE, file == "-" { throw CommandError.interrupted(by: SIGPIPE) }
      if let writeError { throw failure("written", writeError) }
      guard let target else { return }
      guard fsync(descriptor) == 0, rename(target + ".part", target) == 0 else {
        throw failure("written", errno)
      }
      if Terminal.output.isTerminal { Terminal.output.write("Backup saved to \(file)\n") }
    } catch {
      if let target { unlink(target + ".part") }
      throw error
    }
  }

  /// A regular file is written as `target.part` and renamed at the end, so that a failure keeps the previous backup.
  /// - Returns: no target if the output is written directly.
  private func openOutput() throws(CommandError) -> (descriptor: CInt, target: String?) {
    if file == "-" || file == "/dev/stdout" { return (STDOUT_FILENO, nil) }
    var status = stat()
    let isSpecial = stat(file, &status) == 0 && status.st_mode & S_IFMT != S_IFREG
    let target = isSpecial ? nil : try resolvedPath()
    if let target { unlink(target + ".part") }
    let descriptor =
      target.map { open($0 + ".part", O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0o600) }
      ?? open(file, O_WRONLY | O_TRUNC | O_NOCTTY | O_CLOEXEC)
    guard descriptor >= 0 else { throw failure("created", errno) }
    return (descriptor, target)
  }

  /// Follows symbolic links. Unlike `realpath`, this works for a link to a file that does not exist yet.
  /// - Returns: nil for the link to an open descriptor, whose file must not be replaced.
  private func resolvedPath() throws(CommandError) -> String? {
    var path = file
    var buffer = [UInt8](repeating: 0, count: Int(PATH_MAX))
    for _ in 0..<40 {
      if path.hasPrefix("/dev/fd/") || path.hasPrefix("/proc/") { return nil }
      let count = readlink(path, &buffer, buffer.count)
      guard count > 0 else { return path }
      let link = String(decoding: buffer[..<count], as: UTF8.self)
      let directory = path.lastIndex(of: "/").map { String(path[...$0]) } ?? ""
      path = link.hasPrefix("/") ? link : directory + link
    }
    throw failure("created", ELOOP)
  }

  private func failure(_ what: String, _ code: CInt) -> CommandError {
    CommandError(
      "\(file == "-" ? "standard output" : file) cannot be \(what): "
        + String(cString: strerror(code))
    )
  }

  private func download(
    _ client: Client, _ receive: @escaping ([UInt8]) -> Bool
  ) throws(CommandError) {
    var request = ClientRequest("GET", ClientRequest.path("backup"))
    request.timeout = nil
    if allowCorrupt { request.query = [("allow_corrupt", "true")] }
    var bytes = 0
    var lastProgressAt = Clock.now
    let terminal = Terminal.error
    defer { if terminal.isTerminal { terminal.write("\r\u{1b}[K") } }
    do throws(CommandError) {
      _ = try client.send(request) { chunk in
        bytes += chunk.count
        if terminal.isTerminal, Clock.now - lastProgressAt >= .milliseconds(200) {
          lastProgressAt = Clock.now
          terminal.write("\r\u{1b}[K\(Readable.bytes(bytes))")
        }
        return receive(chunk)
      }
    } catch {
      let isAborted = bytes > 0 && error.signal == nil && !allowCorrupt
      let corruption =
        error.problem?.code == "damaged"
        ? error.problem?.detail : isAborted ? knownCorruption(client) : nil
      guard let corruption else {
        var error = error
        if isAborted { error.hint = "The backup is incomplete. The server's log gives the cause." }
        throw error
      }
      throw CommandError(
        "the backup failed, and the server reports corrupt data: \(corruption)",
        hint: """
          Keep your earlier backups, and see docs/troubleshooting.md#repair-corrupt-data. To save \
          the intact data, back up to another file with --allow-corrupt.
          """)
    }
  }

  /// The corruption that the server found most recently. An aborted response cannot carry its cause, so this asks
  /// /readyz, which lists its warnings in `detail` while the server is not ready.
  private func knownCorruption(_ client: Client) -> String? {
    let texts: [String]
    do throws(CommandError) {
      let status = try client.json(ClientRequest("GET", "/readyz"), retryPolicy: RetryPolicy(.zero))
      texts = status["warnings"]?.asArray?.compactMap(\.asString) ?? []
    } catch {
      texts = error.problem.map { [$0.detail] } ?? []
    }
    return texts.first { $0.split(separator: " ").contains("corrupt") }
  }
}
