// `millrace streams close` and `last`, and the flags that set a stream's expiry.
import ArgumentParser
import Wire

struct ExpiryOptions: ParsableArguments {
  @Option(
    help: ArgumentHelp(
      "Delete the stream after this long without an append or a read, such as 1h, or `none`.",
      valueName: "DURATION"))
  var idleTtl: String?
  @Option(
    help: ArgumentHelp(
      "Delete the stream at this time, such as 2030-01-01T00:00:00Z, or `none`.", valueName: "TIME")
  )
  var expiresAt: String?
  @Option(
    help: ArgumentHelp(
      "Close the stream after this long without an append, such as 5m, or `none`.",
      valueName: "DURATION"))
  var closeAfter: String?

  var isSet: Bool { idleTtl != nil || expiresAt != nil || closeAfter != nil }

  /// The same settings as parameters of an append.
  var query: [(name: String, value: String)] {
    var fields = JSONObject()
    add(to: &fields)
    return ["idle_ttl", "expires_at", "close_after"].compactMap { name in
      JSONValue.object(fields)[name]?.asString.map { (name: name, value: $0) }
    }
  }

  func add(to fields: inout JSONObject) {
    if let idleTtl {
      fields["idle_ttl"] = .some(idleTtl == "none" ? .null : DurationArgument.json(idleTtl))
    }
    if let closeAfter {
      fields["close_after"] = .some(
        closeAfter == "none" ? .null : DurationArgument.json(closeAfter))
    }
    if let expiresAt {
      fields["expires_at"] = .some(expiresAt == "none" ? .null : .string(expiresAt))
    }
  }
}

struct StreamsClose: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "close",
    abstract: "Close a stream permanently. Later appends fail, and readers finish at its end.",
    discussion: """
        millrace streams close job-17

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @OptionGroup var response: ResponseOptions

  static func request(_ name: String) -> ClientRequest {
    ClientRequest("POST", ClientRequest.path("streams", name + ":close"), isIdempotent: true)
  }

  func execute() throws(CommandError) { try response.show(Self.request(name)) }
}

struct StreamsLast: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "last", abstract: "Print the last record with a given key.",
    discussion: """
        millrace streams last orders ada
        millrace streams last orders ada --values

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @Argument(help: "Record key.") var key: String
  @Option(help: ArgumentHelp("Search this shard instead of the key's own.", valueName: "N"))
  var shard: Int?
  @OptionGroup(title: "Output") var output: OutputOptions
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  func execute() throws(CommandError) {
    let printer = try RecordPrinter(output)
    let request = ClientRequest(
      "GET", ClientRequest.path("streams", name, "keys", key),
      query: shard.map { [("shard", String($0))] } ?? [])
    let body = try Client(try serverOptions.server()).send(request).body
    // The response ends with a line feed.
    try printer.add(JSONSlice(body.dropLast()), of: name)
    printer.flush()
  }
}
