// `millrace queries change` and `millrace views change`.
import ArgumentParser
import Wire

struct QueriesUpdate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "change", abstract: "Change the settings of a query, and keep its state.",
    discussion: ExitCodes.help, aliases: ["update"])

  @OptionGroup var update: ContinuousUpdate
  @OptionGroup var watermark: WatermarkFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var fields = JSONObject()
    watermark.add(to: &fields)
    try response.show(update.request(QueryKind.self, fields))
  }
}

struct ViewsUpdate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "change", abstract: "Change the settings of a view, or replace its statement.",
    discussion: ExitCodes.help, aliases: ["update"])

  @OptionGroup var update: ContinuousUpdate
  @Option(help: ArgumentHelp("The new statement. It needs --rebuild.", valueName: "SQL")) var sql:
    String?
  @Flag(help: "Build a new state beside the current one, and switch when it has caught up.")
  var rebuild = false
  @OptionGroup var force: ForceOption
  @OptionGroup var flags: ViewFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var fields = try flags.fields()
    if let sql { fields["sql"] = .string(sql) }
    do throws(CommandError) {
      try response.show(
        update.request(
          ViewKind.self, fields, query: rebuild ? "?rebuild=true&force=\(force.force)" : ""))
    } catch {
      throw sql.map { error.pointing(into: ["sql": $0]) } ?? error
    }
  }
}

/// The arguments that both commands have.
struct ContinuousUpdate: ParsableArguments {
  @Argument(help: "The name of the query or view.") var name: String
  @Option(help: ArgumentHelp("The stream that receives rejected records.", valueName: "STREAM"))
  var deadLetter: String?
  @OptionGroup var extra: SettingOptions

  func request<K: ContinuousKind>(_ kind: K.Type, _ fields: JSONObject, query: String = "")
    throws(CommandError) -> ClientRequest
  {
    var fields = fields
    if let deadLetter { fields["dead_letter"] = ["stream": .string(deadLetter)] }
    return ClientRequest(
      "PATCH", ClientRequest.path(K.collection, name) + query, json: try extra.merged(fields))
  }
}
