// `millrace streams tier`: shows which records of a stream are in object storage.
import ArgumentParser
import Wire

struct StreamsTier: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "tier", abstract: "Show which records of a stream are in object storage.",
    discussion: """
        millrace streams change orders --tier-local 1d --keep 365d
        millrace streams tier orders

      Records below LOCAL FROM are only in the bucket. SIZE is that of the uploaded records before \
      compression.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let status = try response.client().json(
      ClientRequest("GET", ClientRequest.path("streams", name, "tier")))
    if response.json { return response.write(status) }
    Terminal.output.write(Terminal.output.escaped(status["summary"]?.displayText ?? "") + "\n\n")
    Column.write(
      status["shards"]?.asArray ?? [],
      [
        Column(">SHARD", "shard"), Column(">EARLIEST", "earliest"),
        Column(">LOCAL FROM", "local_from"), Column(">UPLOADED TO", "uploaded_to"),
        Column(">TAIL", "tail"), Column(">WAITING", "waiting_records"),
        Column(">SIZE") { $0["bytes"]?.asCount.map(Readable.bytes) ?? "" },
        Column(">IN BUCKET") { $0["stored_bytes"]?.asCount.map(Readable.bytes) ?? "" },
      ])
  }
}
