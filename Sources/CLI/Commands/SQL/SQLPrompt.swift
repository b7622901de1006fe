// The interactive prompt of `millrace sql`.
import Glibc

struct SQLPrompt {
  private static let help = """
    End a statement with a semicolon. Ctrl-C cancels it.
      .streams  list the streams
      .help     show this text
      .quit     exit (or Ctrl-D)

    """

  private let statements: StatementClient
  private let editor = LineEditor()

  init(_ statements: StatementClient) { self.statements = statements }

  /// Runs statements until the input ends. An error ends only its statement.
  func run() throws(CommandError) {
    Terminal.error.write("Querying \(statements.client.server.url). " + Self.help)
    var pending = ""
    while true {
      guard let line = editor.read(prompt: pending.isEmpty ? "sql> " : "...> ") else {
        Terminal.error.write("\n")
        if let signal = Interruption.signal {
          guard signal == SIGINT else { throw .interrupted(by: signal) }
          Interruption.reset()
          pending = ""
          continue
        }
        return pending.isEmpty ? () : try statements.run(pending)
      }
      let command =
        pending.isEmpty ? line.filter { !$0.isWhitespace && $0 != ";" }.lowercased() : nil
      switch command {
      case "": break
      case ".quit", ".exit", "\\q", "quit", "exit": return
      case ".help", "\\?", "help": Terminal.error.write(Self.help)
      case ".streams", ".tables", "\\d", "showstreams", "showtables":
        try reportingErrors(listStreams)
      default:
        pending += (pending.isEmpty ? "" : "\n") + line
        guard Self.isComplete(pending) else { continue }
        editor.remember(pending)
        try reportingErrors { () throws(CommandError) in try statements.run(pending) }
        pending = ""
      }
    }
  }

  private func listStreams() throws(CommandError) {
    let names = try statements.client.list(ClientRequest.path("streams")).compactMap {
      $0["name"]?.asString
    }
    Terminal.output.write(names.map { Terminal.output.escaped($0) + "\n" }.joined())
  }

  private func reportingErrors(_ body: () throws(CommandError) -> Void) throws(CommandError) {
    do throws(CommandError) {
      try body()
    } catch {
      guard error.signal == nil || error.signal == SIGINT else { throw error }
      Interruption.reset()
      Terminal.error.write("error: \(Terminal.error.escaped(error.description))\n")
    }
  }

  /// Whether the last token of `text` is a semicolon outside quotes and comments.
  private static func isComplete(_ text: String) -> Bool {
    let closers = ["'": "'", "\"": "\"", "`": "`", "[": "]", "--": "\n", "/*": "*/"]
    var remainder = Array((text + "\n").utf8)[...]
    var isTerminated = false
    while let byte = remainder.first {
      guard let (opener, closer) = closers.first(where: { remainder.starts(with: $0.key.utf8) })
      else {
        if byte > 0x20 { isTerminated = byte == UInt8(ascii: ";") }
        remainder.removeFirst()
        continue
      }
      guard let end = remainder.dropFirst(opener.count).firstRange(of: closer.utf8)?.upperBound
      else { return false }
      if opener.count == 1 { isTerminated = false }
      remainder = remainder[end...]
    }
    return isTerminated
  }
}

/// Reads lines with the editing keys and history of libedit if it is installed, and plain lines otherwise.
private struct LineEditor {
  private typealias ReadLine = @convention(c) (UnsafePointer<CChar>) -> UnsafeMutablePointer<CChar>?
  private typealias AddHistory = @convention(c) (UnsafePointer<CChar>) -> CInt

  private var library: (read: ReadLine, add: AddHistory)?

  init() {
    // libedit draws on standard output, and drops non-ASCII input unless the locale is UTF-8.
    guard Terminal.output.isTerminal, setlocale(LC_CTYPE, "C.UTF-8") != nil,
      let handle = dlopen("libedit.so.2", RTLD_NOW), let read = dlsym(handle, "readline"),
      let add = dlsym(handle, "add_history")
    else { return }
    library = (unsafeBitCast(read, to: ReadLine.self), unsafeBitCast(add, to: AddHistory.self))
  }

  /// Returns nil at the end of the input, or if a signal arrived.
  func read(prompt: String) -> String? {
    if let library {
      guard let line = library.read(prompt) else { return nil }
      defer { free(line) }
      return String(cString: line)
    }
    Terminal.error.write(prompt)
    var line: [UInt8] = []
    var byte: UInt8 = 0
    // Unlike `readLine`, this does not retry after a signal.
    while Glibc.read(STDIN_FILENO, &byte, 1) == 1 {
      if byte == 0x0a { return String(decoding: line, as: UTF8.self) }
      line.append(byte)
    }
    return nil
  }

  func remember(_ statement: String) { _ = library?.add(statement) }
}
