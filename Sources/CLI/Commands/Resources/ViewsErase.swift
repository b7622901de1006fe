// `millrace views erase`: erases rows of a view by their own keys.
import ArgumentParser
import Wire

struct ViewsErase: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "erase", abstract: "Permanently erase a row and its earlier versions.",
    discussion: """
        millrace views erase spend --key ann@example.com --dry-run
        millrace views erase spend --key ann@example.com --wait

      The row becomes unreadable at once, and its bytes are removed later. The inputs of the view \
      are not changed. Requires the scope `streams:erase` for the view.

      \(ExitCodes.help)
      """)

  @Argument(help: "View name.") var name: String
  @Option(help: ArgumentHelp("Row key, as for `views get`. Can be repeated.", valueName: "KEY"))
  var key: [String] = []
  @Option(
    help: ArgumentHelp(
      "File with one key per line (at most 1,000), or - for standard input.", valueName: "FILE"))
  var keyFile: [String] = []
  @Flag(help: "Count the rows and list possible copies, but erase nothing.") var dryRun = false
  @Flag(help: "Wait until the bytes are removed, which can take hours.") var wait = false
  @OptionGroup var confirmation: ConfirmationOptions
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let keys = try StreamsErase.readKeys(key, files: keyFile)
    let client = try response.client()
    if dryRun {
      Messages.ignored(["--wait": wait], because: "a dry run erases nothing")
      let preview = try send(keys, isDryRun: true, client)
      return write(preview, "Would erase \(rows(in: preview)).")
    }
    if confirmation.isInteractive {
      let preview = try send(keys, isDryRun: true, client)
      try confirmation.confirm("Permanently erase \(rows(in: preview))?")
    }
    let result = try send(keys, isDryRun: false, client)
    let erasure = result["erasure"] ?? .null
    if !wait || !response.json {
      write(result, "Erased \(rows(in: result)) (erasure \(erasure["id"]?.displayText ?? "")).")
    }
    guard wait else { return }
    let done = try client.waitForRemoval(erasure, in: name, of: "views")
    if response.json { return response.write(result.merging(adding: ["erasure": done])) }
    Terminal.output.write("\n\(done["warning"]?.asString ?? "The bytes are removed.")\n")
  }

  private func send(_ keys: [String], isDryRun: Bool, _ client: Client) throws(CommandError)
    -> JSONValue
  {
    var request = ClientRequest(
      "POST", ClientRequest.path("views", name + ":erase"),
      json: ["keys": .array(keys.map(JSONValue.string))], isIdempotent: true)
    if isDryRun { request.query = [("dry_run", "true")] }
    return try client.json(request)
  }

  private func rows(in result: JSONValue) -> String {
    "\(Readable.count(result["rows"]?.asCount ?? 0, "row")) from view \"\(name)\""
  }

  private func write(_ result: JSONValue, _ outcome: String) {
    if response.json { return response.write(result) }
    Terminal.output.write("\(Terminal.output.escaped(outcome))\n\nCopies may remain here:\n")
    Terminal.output.write(
      fields: (result["copies"]?.asArray ?? []).map { copy in
        let place = [copy["type"], copy["name"]].compactMap { $0?.asString }
        return ("  " + place.joined(separator: " "), copy["next_step"]?.displayText ?? "")
      })
  }
}
