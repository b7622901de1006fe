// `millrace streams rejections`: lists the recently rejected appends of a stream.
import ArgumentParser
import Wire

struct StreamsRejections: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "rejections", abstract: "List recently rejected appends, with their causes.",
    discussion: """
        millrace streams rejections logs

      Each row combines the rejections that have the same error code, token and user agent. The \
      stream does not have to exist. Servers keep this list in memory for a day.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let report = try response.client().json(
      ClientRequest("GET", ClientRequest.path("streams", name, "rejections")))
    if let warning = MissingNodesWarning.warning(report) { Messages.warning(warning) }
    if response.json { return response.write(report) }
    guard let items = report["items"]?.asArray, !items.isEmpty else {
      return Terminal.error.write("No append was rejected recently.\n")
    }
    Column.write(
      items,
      [
        Column("LAST", "time"), Column(">COUNT", "count"), Column("STATUS", "status"),
        Column("CODE", "code"), Column("TOKEN", "token"), Column("ADDRESS", "address"),
        Column("USER AGENT", "user_agent"), Column("DETAIL", "detail"),
      ])
  }
}
