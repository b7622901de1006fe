// `millrace whoami`: shows which server and token the other commands would use.
import ArgumentParser
import Wire

struct WhoamiCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "whoami", abstract: "Show the selected server, and your token's name and scopes.",
    discussion: ExitCodes.help)

  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let client = try response.client()
    let caller = try client.json(ClientRequest("GET", ClientRequest.path("whoami")))
    response.write(caller.merging(adding: ["server": ["url": .string(client.server.url)]]))
  }
}
