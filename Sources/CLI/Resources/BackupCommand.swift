// `millrace backup FILE`: a backup of a running server, in a file that is there once it is whole.
import ArgumentParser
import Glibc
import Wire

struct BackupCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "backup", abstract: "Back up a running server.",
    discussion: """
      The backup is a consistent snapshot of all data, and the server keeps running while it is \
      taken. FILE is created or replaced only when the backup is complete and the server has \
      verified all checksums. The backup contains secrets, so store it securely. If \
      authentication is enabled, this command requires a token with the scope `admin`.

        millrace backup millrace.tar
        millrace backup - | zstd > millrace.tar.zst
        millrace restore millrace.tar --data ./copy

      \(ExitCodes.help)
      """)

  @Argument(help: ArgumentHelp("Output file, or - for standard output.")) var file: String
  @Flag(help: "Complete the backup even if it contains corrupt data.") var allowCorrupt = false
  @OptionGroup(title: "Server") var place: ServerOptions

  func act() throws(Fault) {
    let client = Client(try place.server())
    guard file != "-" else {
      guard !Terminal.output.isTerminal else {
        throw Fault(
          "cannot write a binary backup to a terminal",
          remedy: "Specify a file name, or redirect standard output.", code: ExitCodes.usage)
      }
      return try take(client) {
        Terminal.output.write($0)
        return true
      }
    }
    // Nobody takes half a backup for a whole one, nor loses the last one for it.
    let draft = "\(file).part"
    let target = open(draft, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0o600)
    guard target >= 0 else { throw failure("created", errno) }
    defer { close(target) }
    var trouble: CInt = 0
    do throws(Fault) {
      try take(client) { piece in
        var rest = piece
        while !rest.isEmpty {
          let count = write(target, rest.baseAddress, rest.count)
          if count < 0, errno == EINTR { continue }
          guard count > 0 else {
            trouble = errno
            return false
          }
          rest = UnsafeRawBufferPointer(rebasing: rest[count...])
        }
        return true
      }
      if trouble == 0, fsync(target) != 0 || rename(draft, file) != 0 { trouble = errno }
      guard trouble == 0 else { throw failure("written", trouble) }
      if Terminal.output.isTerminal { Terminal.output.write("Backup saved to \(file)\n") }
    } catch {
      unlink(draft)
      throw error
    }
  }

  private func failure(_ what: String, _ code: CInt) -> Fault {
    Fault("\(file) cannot be \(what): \(String(cString: strerror(code)))")
  }

  private func take(
    _ client: Client, _ receive: @escaping (UnsafeRawBufferPointer) -> Bool
  ) throws(Fault) {
    var request = Request("GET", Request.path("backup"))
    request.timeout = nil
    if allowCorrupt { request.query = [("allow_corrupt", "true")] }
    var bytes = 0
    var told = Clock.now
    let terminal = Terminal.error
    defer { if terminal.isTerminal { terminal.write("\r\u{1b}[K") } }
    do throws(Fault) {
      _ = try client.send(request) { piece in
        bytes += piece.count
        if terminal.isTerminal, Clock.now - told >= .milliseconds(200) {
          told = Clock.now
          terminal.write("\r\u{1b}[K\(Words.bytes(bytes))")
        }
        return receive(piece)
      }
    } catch {
      let isAborted = bytes > 0 && error.signal == nil && !allowCorrupt
      let corruption =
        error.problem?.code == "damaged"
        ? error.problem?.detail : isAborted ? knownCorruption(client) : nil
      guard let corruption else { throw error }
      throw Fault(
        "the backup failed, and the server reports corrupt data: \(corruption)",
        remedy: """
          Keep your earlier backups, and see docs/troubleshooting.md#repair-corrupt-data. To save \
          the intact data, back up to another file with --allow-corrupt.
          """)
    }
  }

  /// The corruption that the server found most recently. An aborted response cannot carry its cause, so this asks
  /// /readyz, which lists its warnings in `detail` while the server is not ready.
  private func knownCorruption(_ client: Client) -> String? {
    let texts: [String]
    do throws(Fault) {
      let status = try client.json(Request("GET", "/readyz"), patience: Patience(.zero))
      texts = status["warnings"]?.asArray?.compactMap(\.asString) ?? []
    } catch {
      texts = error.problem.map { [$0.detail] } ?? []
    }
    return texts.first { $0.split(separator: " ").contains("corrupt") }
  }
}
