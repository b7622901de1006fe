// The entry point of the `millrace` executable, and its list of commands.
import ArgumentParser
import CLI
import Gateway
import Glibc
import IO
import SQL

@main
enum Program {
  /// This is synchronous so that commands without tasks, above all `member`, use a single thread. An asynchronous
  /// `main` would block this thread and start three more.
  static func main() {
    // Every running connector has a guard process, so it starts before anything else is allocated.
    if CommandLine.argc == 3, let name = CommandLine.unsafeArgv[1], strcmp(name, "guard") == 0,
      let folder = CommandLine.unsafeArgv[2]
    {
      ProcessGuard.run(folder: String(cString: folder)) {
        var memory = ProcessMemory()
        memory.releasePages()
      }
    }
    if CommandLine.argc >= 2, let name = CommandLine.unsafeArgv[1], strcmp(name, "sql-worker") == 0
    {
      SQLWorker.run()
    }
    reserveStandardOutput()
    TrustStore.locateSystemBundle()
    do {
      var command = try Millrace.parseAsRoot()
      if let command = command as? any AsyncParsableCommand { runAsynchronously(command) }
      try command.run()
      exit(.success)
    } catch {
      let complaint = Suggestion.complaint(
        about: CommandLine.arguments.dropFirst(), of: Millrace.self)
      Suggestion.exit(with: complaint ?? error)
    }
  }

  /// If standard output is closed, the next file or socket would get its descriptor and receive the command's output.
  /// A read-only placeholder makes such writes fail instead.
  private static func reserveStandardOutput() {
    guard fcntl(STDOUT_FILENO, F_GETFD) < 0 else { return }
    let placeholder = open("/dev/null", O_RDONLY)
    guard placeholder >= 0, placeholder != STDOUT_FILENO else { return }
    dup2(placeholder, STDOUT_FILENO)
    close(placeholder)
  }

  private static func runAsynchronously(_ command: sending any AsyncParsableCommand) -> Never {
    // The task is detached, because a task on the main actor would wait for this blocked thread.
    Task.detached {
      var command = command
      do {
        try await command.run()
      } catch {
        Suggestion.exit(with: error)
      }
      exit(.success)
    }
    while true { pause() }
  }

  /// Ends the process without running exit handlers, which would free OpenSSL's state while other threads use it.
  static func exit(_ code: ExitCode) -> Never {
    fflush(nil)
    _exit(code.rawValue)
  }
}

struct Millrace: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "millrace",
    abstract: "Durable, partitioned event streams over plain HTTP.",
    version: Version.text,
    groupedSubcommands: [
      CommandGroup(name: "Record", subcommands: ClientCommands.records),
      CommandGroup(
        name: "Resource",
        subcommands: ClientCommands.resources + [TokensCommand.self]),
      CommandGroup(
        name: "Server",
        subcommands: [Serve.self] + ClientCommands.operation + [
          RestoreCommand.self, Inspect.self, Verify.self, ClusterCommand.self, Migrate.self,
          MemberCommand.self, VersionCommand.self,
        ]),
    ])
}

enum Version {
  static let number = "0.5.0"
  static let text = "millrace \(number)"
}

struct VersionCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "version", abstract: "Print the version.")

  func run() { Console.output(Version.text + "\n") }
}
