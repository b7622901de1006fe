// The millrace command: serve, look after what is on disk, and be a member of a cluster.
import ArgumentParser
import CLI
import Glibc
import IO

@main
enum Program {
  /// Not asynchronous: what needs no tasks (a member of a cluster above all) gets along with this one thread, and runs
  /// on it. Swift's asynchronous `main` would park it for good and keep three others.
  static func main() {
    // Before anything else is made: each running connector has such a process beside it.
    if CommandLine.argc == 3, let name = CommandLine.unsafeArgv[1], strcmp(name, "guard") == 0,
      let folder = CommandLine.unsafeArgv[2]
    {
      ProcessGuard.run(folder: String(cString: folder)) {
        var memory = ProcessMemory()
        memory.giveBack()
      }
    }
    do {
      var command = try Millrace.parseAsRoot()
      if !(command is any AsyncParsableCommand) {
        try command.run()
        Millrace.exit()
      }
    } catch {
      let complaint = Suggestion.complaint(
        about: CommandLine.arguments.dropFirst(), of: Millrace.self)
      Suggestion.exit(with: complaint ?? error)
    }
    // Detached: a task of this function would wait for this thread.
    Task.detached { await runAsynchronously() }
    while true { pause() }
  }

  /// Reads the flags once more, here where they are used: a command cannot be handed from thread to thread.
  private static func runAsynchronously() async {
    do {
      guard var command = try Millrace.parseAsRoot() as? any AsyncParsableCommand else {
        preconditionFailure("the same arguments were parsed as a different command")
      }
      try await command.run()
    } catch {
      Suggestion.exit(with: error)
    }
    fflush(nil)
    // Not `exit`: the destructors that it runs would meet other threads at work.
    _exit(EXIT_SUCCESS)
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
  static let number = "0.2.0"
  static let text = "millrace \(number)"
}

struct VersionCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "version", abstract: "Print the version.")

  func run() { Console.output(Version.text + "\n") }
}
