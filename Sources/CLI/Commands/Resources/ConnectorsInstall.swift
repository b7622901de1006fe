// `millrace connectors install`: runs the installer that comes with the included connectors.
import ArgumentParser
import Glibc

struct ConnectorsInstall: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "install",
    abstract: "Install an included connector or a PyPI package, and register its type.",
    discussion: "Run this command on the server's machine.\n\n\(ExitCodes.help)")

  @Argument(parsing: .captureForPassthrough, help: "The connector, and the installer's options.")
  var arguments: [String] = []

  func execute() throws(CommandError) {
    guard
      let installer = Self.sourceDirectories.map({ $0 + "/install.py" }).first(where: {
        access($0, R_OK) == 0
      })
    else {
      throw CommandError(
        "the included connectors were not found",
        hint: "Set MILLRACE_CONNECTOR_SOURCES to the directory `connectors` of the source code.")
    }
    let words: [String] = ["python3", installer] + arguments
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
