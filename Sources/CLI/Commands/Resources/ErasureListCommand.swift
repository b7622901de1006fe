// `millrace erasures`: exports the erasure list, and applies an exported list to a restored server.
import ArgumentParser
import Glibc
import Wire

struct ErasureListCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "erasures", abstract: "Export the erasure list, or apply it after a restore.",
    discussion: """
      The list lets a restore repeat the erasures that were made after its backup. It has hashes \
      in place of the keys, but these can confirm a guessed key, so protect it like a backup. \
      These commands require the scope `admin`.

        millrace erasures export erasures.json
        millrace restore backup.tar --data ./copy --erasure-list erasures.json
        millrace erasures apply erasures.json
      """,
    subcommands: [ErasureListExport.self, ErasureListApply.self])
}

struct ErasureListExport: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "export", abstract: "Save the erasures of all streams, without their keys.",
    discussion: ExitCodes.help)

  @Argument(help: "Output file, or - for standard output.") var file: String
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func execute() throws(CommandError) {
    let client = Client(try serverOptions.server())
    let list = try client.json(ClientRequest("GET", ClientRequest.path("erasure-list")))
    let text = list.text() + "\n"
    guard file != "-", file != "/dev/stdout" else { return Terminal.output.write(text) }
    var status = stat()
    guard lstat(file, &status) != 0 || status.st_mode & S_IFMT == S_IFREG else {
      throw CommandError(
        "\(file) is not a regular file", hint: "Use - and redirect standard output.",
        code: ExitCodes.usage)
    }
    do throws(FileFault) {
      try SmallFile.replace(file, with: text.utf8, mode: 0o600)
    } catch {
      throw CommandError("\(file) cannot be written: \(error.displayText)")
    }
    let count = Readable.count(list["erasures"]?.asArray?.count ?? 0, "erasure")
    Terminal.output.write("Saved \(count) to \(file)\n")
  }
}

struct ErasureListApply: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "apply", abstract: "Repeat the erasures of an exported list that a server lacks.",
    discussion: """
      The records become unreadable at once, and cannot be brought back. Applying a list twice is \
      harmless.

      \(ExitCodes.help)
      """)

  @Argument(help: "File from `millrace erasures export`, or - for standard input.") var file: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let list = try SettingOptions.object("@\(file)", "the erasure list")
    var request = ClientRequest(
      "POST", ClientRequest.path("erasure-list"), json: list, isIdempotent: true)
    request.timeout = nil
    let result = try response.client().json(request)
    if response.json { return response.write(result) }
    let count = Readable.count(Int(result["applied"]?.asInteger ?? 0), "erasure")
    Terminal.output.write("Applied \(count) that the server lacked.\n")
    for warning in result["warnings"]?.asArray ?? [] { Messages.warning(warning.displayText) }
  }
}
