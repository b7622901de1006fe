// `millrace streams`: creates, lists, changes, trims and deletes streams.
import ArgumentParser
import Wire

struct StreamsCommand: ParsableCommand {
  static let configuration = CommandConfiguration(
    commandName: "streams", abstract: "Create, list, change, copy and delete streams.",
    discussion: """
        millrace streams create orders --shards 4 --keep 30d
        millrace streams create prices --table
        millrace streams list
        millrace streams change orders --keep none
        millrace streams trim orders --before 30d
      """,
    subcommands: [
      StreamsList.self, ShowCommand<StreamKind>.self, StreamsCreate.self, StreamsChange.self,
      DeleteCommand<StreamKind>.self, StreamsTrim.self, StreamsShards.self, StreamsCopy.self,
      StreamsClose.self, StreamsLast.self, StreamsTier.self, StreamsErase.self,
      StreamsErasures.self, StreamsRejections.self, StreamsColumns.self,
    ], defaultSubcommand: StreamsList.self)
}

/// The flags that `create` and `change` share.
struct StreamFlags: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      """
      Retention period, such as 30d or 2w, or `none` to keep records forever. That is the \
      default, except that a table keeps its history for 7d, or until its readers have it.
      """,
      valueName: "DURATION"))
  var keep: String?
  @Option(
    help: ArgumentHelp(
      """
      Retention limit by size, such as 10GB or 50GiB, or `none` for no limit. The oldest \
      records are deleted first. By default, a new stream has no limit.
      """,
      valueName: "SIZE"))
  var keepBytes: String?
  @Option(
    help: ArgumentHelp(
      """
      Upload records to the server's bucket, and keep them in local storage only for this long, \
      such as 1d. `none` stops uploads. --keep and --keep-bytes cover both tiers.
      """,
      valueName: "DURATION"))
  var tierLocal: String?
  @Option(
    help: ArgumentHelp(
      "Label to set. Use NAME= with `change` to remove a label. Can be repeated.",
      valueName: "NAME=VALUE"))
  var label: [NameValue] = []
  @Flag(
    help: """
      Make the stream a table, which keeps the latest record of each key as a row, whatever its \
      retention is. Cannot be undone.
      """)
  var table = false
  @Option(
    help: ArgumentHelp(
      """
      Columns that each record must fit, as JSON or @FILE: '{"id":{"type":"bigint","key":true},\
      "note":"text"}'. With `change`, null removes one, and `none` all.
      """,
      valueName: "JSON"))
  var columns: String?
  @OptionGroup var expiry: ExpiryOptions
  @OptionGroup var extra: SettingOptions

  func body(_ more: JSONObject = [:], isChange: Bool) throws(CommandError) -> JSONValue {
    var fields = more
    expiry.add(to: &fields)
    if table { fields["table"] = true }
    if let columns {
      fields["columns"] = .some(
        columns == "none" ? .null : try SettingOptions.object(columns, "--columns"))
    }
    var retention = JSONObject()
    if let keep { retention["age"] = .some(keep == "none" ? .null : DurationArgument.json(keep)) }
    if let keepBytes {
      retention["bytes"] = .some(keepBytes == "none" ? .null : SizeArgument.json(keepBytes))
    }
    if !retention.isEmpty { fields["retention"] = .object(retention) }
    if let tierLocal {
      let tier: JSONValue = ["local": DurationArgument.json(tierLocal)]
      fields["tier"] = .some(tierLocal == "none" ? .null : tier)
    }
    if !label.isEmpty { fields["labels"] = NameValue.object(label, isChange: isChange) }
    return try extra.merged(fields)
  }

  /// Tells a user who turned tiering on without choosing a retention that the bucket does not keep records for longer.
  func explainRetention(of name: String, _ response: ResponseOptions) {
    guard let tierLocal, tierLocal != "none", keep == nil,
      let stream = try? response.client().json(
        ClientRequest("GET", ClientRequest.path("streams", name))),
      let age = stream.at("retention.age")?.asString
    else { return }
    Messages.notice(
      "retention covers both tiers, so records are also deleted from the bucket after \(age). To "
        + "keep them longer, run `millrace streams change \(name) --keep DURATION`.")
  }
}

struct StreamsCreate: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "create",
    abstract: "Create a stream. Also succeeds if it already exists with the same settings.",
    discussion: """
        millrace streams create orders
        millrace streams create orders --shards 4 --keep 90d --label team=shop

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @Option(
    help: ArgumentHelp(
      """
      Number of shards (partitions). Records are ordered within each shard. Cannot be changed \
      later. (default: 1)
      """,
      valueName: "N")
  )
  var shards: Int?
  @Option(
    help: ArgumentHelp(
      "The only media type that appends may have. Cannot be changed later.", valueName: "TYPE"))
  var contentType: String?
  @OptionGroup var fields: StreamFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    var more: JSONObject = shards.map { ["shards": .integer(Int64($0))] } ?? [:]
    if let contentType { more["content_type"] = .string(contentType) }
    let body = try fields.body(more, isChange: false)
    try response.show(ClientRequest("PUT", ClientRequest.path("streams", name), json: body))
    fields.explainRetention(of: name, response)
  }
}

struct StreamsChange: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "change", abstract: "Change a stream's settings.",
    discussion: """
        millrace streams change orders --keep 90d --label team=shop

      Settings that you omit are not changed.

      \(ExitCodes.help)
      """, aliases: ["update"])

  @Argument(help: "Stream name.") var name: String
  @OptionGroup var fields: StreamFlags
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let body = try fields.body(isChange: true)
    try response.change(ClientRequest.path("streams", name), body)
    fields.explainRetention(of: name, response)
  }
}

struct StreamsTrim: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "trim", abstract: "Delete old records from a stream.",
    discussion: """
        millrace streams trim orders --before 30d
        millrace streams trim orders --before 2026-01-01T00:00:00Z
        millrace streams trim orders --shard 2 --before 5000

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @Option(
    help: ArgumentHelp(
      """
      Delete the records before this position: a timestamp, a relative time such as 30d (30 days \
      ago), `tail` (all records), or an offset (requires --shard).
      """,
      valueName: "POSITION"))
  var before: String
  @Option(help: ArgumentHelp("Trim only this shard.", valueName: "N")) var shard: Int?
  @OptionGroup var force: ForceOption
  @OptionGroup var confirmation: ConfirmationOptions
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let isOffset = UInt64(before) != nil
    let position =
      ["tail", "latest"].contains(before)
      ? "tail" : isOffset ? before : try PositionArgument.time(before, "--before")
    let records = position == "tail" ? "all records" : "the records before \(position)"
    try confirmation.confirm(
      "Delete \(records) from \(shard.map { "shard \($0) of " } ?? "")stream \"\(name)\"?")
    let path =
      shard.map { ClientRequest.path("streams", name, "shards", "\($0):trim") }
      ?? ClientRequest.path("streams", name + ":trim")
    var request = ClientRequest(
      "POST", path, json: ["before": .string(position)], isIdempotent: position != "tail")
    request.query = force.query
    try response.show(request)
  }
}

struct StreamsShards: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "shards",
    abstract: "List a stream's shards with their offsets, sizes and owner nodes.",
    discussion: ExitCodes.help)

  @Argument(help: "Stream name.") var name: String
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    try response.list(
      ClientRequest.path("streams", name, "shards"),
      [
        Column(">SHARD", "shard"), Column(">EARLIEST", "earliest"), Column(">TAIL", "tail"),
        Column(">SIZE") { $0["bytes"]?.asCount.map(Readable.bytes) ?? "" },
        Column("OWNER", "owner"),
        Column("KEYS") { item in
          (item["key_range"]?.asArray ?? []).map(\.displayText).joined(separator: "…")
        },
      ], none: "The stream has no shards.")
  }
}
