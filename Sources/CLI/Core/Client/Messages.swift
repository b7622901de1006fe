// Notices, warnings and confirmation prompts on standard error.
import ArgumentParser
import Glibc

package enum Messages {
  package static func notice(_ text: String) { line("millrace: \(text)") }

  package static func warning(_ text: String) { line("warning: \(text)") }

  /// Warns about each flag that was given but has no effect.
  package static func ignored(_ flags: KeyValuePairs<String, Bool>, because reason: String) {
    for (flag, isGiven) in flags where isGiven { warning("\(flag) is ignored, because \(reason)") }
  }

  private static func line(_ text: String) {
    Terminal.error.write(Terminal.error.escaped(text, keepingLineBreaks: false) + "\n")
  }
}

package struct ConfirmationOptions: ParsableArguments {
  package init() {}

  @Flag(name: .shortAndLong, help: "Do not ask for confirmation. Only a terminal is asked.")
  var yes = false

  /// Whether `confirm` asks its question.
  package var isInteractive: Bool { !yes && isatty(STDIN_FILENO) == 1 && Terminal.error.isTerminal }

  /// Asks a yes-or-no question in a terminal, and returns at once in scripts.
  /// - Throws: unless the user answers yes.
  package func confirm(_ question: String) throws(CommandError) {
    let terminal = Terminal.error
    guard isInteractive else { return }
    terminal.write("\(terminal.escaped(question, keepingLineBreaks: false)) [y/N] ")
    // The signal handler of a `Client` would keep Ctrl-C from ending the prompt.
    var (standard, previous) = (sigaction(), sigaction())
    sigaction(SIGINT, &standard, &previous)
    defer { sigaction(SIGINT, &previous, nil) }
    let reply = readLine()?.lowercased().filter { !$0.isWhitespace }
    guard reply == "y" || reply == "yes" else {
      throw CommandError(
        "cancelled; nothing was deleted", hint: "To skip this question, use --yes.")
    }
  }
}
