// `millrace connectors install`, `search` and `upgrade`: run the scripts that come with the included connectors.
import ArgumentParser
import Glibc

struct ConnectorsInstall: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "install",
    abstract:
      "Install an included connector, one from Airbyte's registry or a PyPI package as a type.",
    discussion: "Run this command on the server's machine.\n\n\(ExitCodes.help)")

  @Argument(parsing: .captureForPassthrough, help: "The connector, and the installer's options.")
  var arguments: [String] = []

  func execute() throws(CommandError) { try ConnectorScript.run("install.py", arguments) }
}

struct ConnectorsSearch: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "search",
    abstract: "Find connectors to install, among the included ones and in Airbyte's registry.",
    discussion: ExitCodes.help)

  @Flag(help: "Print one JSON object for each connector.") var json = false
  @Argument(parsing: .captureForPassthrough, help: "The text to find, and the installer's options.")
  var arguments: [String] = []

  func execute() throws(CommandError) {
    try ConnectorScript.run("search.py", (json ? ["--json"] : []) + arguments)
  }
}

struct ConnectorsUpgrade: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "upgrade", abstract: "Upgrade one installed connector type, or all of them.",
    discussion: "Run this command on the server's machine.\n\n\(ExitCodes.help)")

  @Flag(help: "Print one JSON object for each type.") var json = false
  @Argument(parsing: .captureForPassthrough, help: "The type, and the installer's options.")
  var arguments: [String] = []

  func execute() throws(CommandError) {
    try ConnectorScript.run("upgrade.py", (json ? ["--json"] : []) + arguments)
  }
}

private enum ConnectorScript {
  /// Replaces this process with the Python script `name` of the directory `connectors`.
  static func run(_ name: String, _ arguments: [String]) throws(CommandError) {
    guard
      let script = sourceDirectories.map({ $0 + "/" + name }).first(where: {
        access($0, R_OK) == 0
      })
    else {
      throw CommandError(
        "the included connectors were not found",
        hint: "Set MILLRACE_CONNECTOR_SOURCES to the directory `connectors` of the source code.")
    }
    // Without -B, Python would leave bytecode among the package's files.
    let words: [String] = ["python3", "-B", script] + arguments
    execvp(words[0], words.map { strdup($0) } + [nil])
    throw CommandError(
      "cannot run python3: \(String(cString: strerror(errno)))",
      hint: "Install Python 3.9 or later, for example with `apt-get install python3-venv`.")
  }

  /// The locations in the archive, in the Debian package and the container, and in a build from source.
  private static var sourceDirectories: [String] {
    if let directory = EnvironmentVariables["MILLRACE_CONNECTOR_SOURCES"] { return [directory] }
    guard let executable = realpath("/proc/self/exe", nil) else { return [] }
    defer { free(executable) }
    let directory = String(cString: dirname(executable))
    return [".", "../share/millrace", "../../.."].map { "\(directory)/\($0)/connectors" }
  }
}
