// Suggests corrections for mistyped commands and options.
import ArgumentParser
import Wire

enum Suggestion {
  /// Maps the command names of other tools to Millrace's.
  private static let synonyms = [
    "publish": "append", "produce": "append", "write": "append", "put": "append", "send": "append",
    "cat": "read", "get": "read", "watch": "tail", "follow": "tail", "subscribe": "consume",
    "update": "change", "edit": "change", "alter": "change", "describe": "show",
    "topics": "streams",
  ]

  /// Advice for unknown options whose closest spelling would be misleading.
  private static let optionAdvice: [(command: String, option: String, advice: String)] = [
    ("millrace serve", "--port", "Use --listen HOST:PORT."),
    ("millrace streams", "--retention", "Did you mean '--keep'?"),
    ("millrace streams", "--retention-bytes", "Did you mean '--keep-bytes'?"),
    ("millrace streams", "--partitions", "Did you mean '--shards'?"),
  ]

  /// Prints `error` and exits. A usage error refers to the help page of the command that was run.
  static func exit(with error: any Error) -> Never {
    var command: any ParsableCommand.Type = Millrace.self
    var path = "millrace"
    for word in CommandLine.arguments.dropFirst() {
      let commands = command.configuration.subcommands
      guard let next = commands.first(where: { $0.isCalled(word) }) else { break }
      command = next
      path += " \(word)"
    }
    var message = (error as? ValidationError)?.message
    for entry in optionAdvice where path.hasPrefix(entry.command) {
      let unknown = "Unknown option '\(entry.option)'"
      if Millrace.message(for: error).hasPrefix(unknown) {
        message = "\(unknown). \(entry.advice)"
      }
    }
    let code = Millrace.exitCode(for: error)
    let text =
      message.map { "Error: \($0)\n  See '\(path) --help' for more information." }
      ?? Millrace.fullMessage(for: error)
    if !text.isEmpty {
      if code.isSuccess { print(text) } else { Console.error(text + "\n") }
    }
    Program.exit(code)
  }

  /// Returns an error for the first argument that should be a subcommand but is not.
  static func complaint(
    about arguments: some Sequence<String>, of root: any ParsableCommand.Type
  ) -> ValidationError? {
    var command = root
    for word in arguments {
      let commands = command.configuration.subcommands
      guard !commands.isEmpty, !word.hasPrefix("-"), word != "help" else { return nil }
      if let next = commands.first(where: { $0.isCalled(word) }) {
        command = next
        continue
      }
      let names = commands.map { $0._commandName }
      let other = synonyms[word].flatMap { names.contains($0) ? $0 : nil }
      let meant = (other ?? Spelling.nearest(to: word, among: names)).map {
        "Did you mean '\($0)'?"
      }
      return ValidationError(
        "Unknown command '\(word)'. "
          + (meant ?? "Available commands: \(names.joined(separator: ", ")).")
      )
    }
    return nil
  }
}

extension ParsableCommand {
  fileprivate static func isCalled(_ word: String) -> Bool {
    _commandName == word || configuration.aliases.contains(word)
  }
}
