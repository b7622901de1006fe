// `millrace streams copy`: prepares the destination stream and starts or resumes a copy.
import ArgumentParser
import Wire

struct StreamsCopy: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "copy",
    abstract: "Copy a stream's records to another stream, on this server or another one.",
    discussion: """
        millrace streams copy orders orders-wide --shards 16
        millrace streams copy orders orders --to-profile staging

      Keys, headers and values are copied exactly. The copies get new offsets and timestamps. If \
      the destination does not exist, it is created with the source's retention and labels, \
      and on the same server with its tier. The copy of a table is a table with the same rows.

      With the same number of shards, each record keeps its shard. Otherwise its key selects the \
      shard, and records with the same key stay in order.

      The command copies the records that exist when it starts. Run it again to resume an \
      interrupted copy, or to copy newer records. No record is copied twice.

      \(ExitCodes.help)
      """, aliases: ["cp"])

  @Argument(help: "Stream to read.") var source: String
  @Argument(help: "Stream to append to.") var destination: String
  @Option(
    help: ArgumentHelp(
      "Number of shards of the destination. Defaults to that of the source.", valueName: "N"))
  var shards: Int?
  @Flag(help: "Allow the destination to contain records that this copy did not write.")
  var append = false
  @Flag(help: "Give a new destination the source's content type, expiry and close_after.")
  var withLifecycle = false
  @Flag(help: "Discard the saved progress and copy from the earliest record.") var restart = false
  @Option(
    help: ArgumentHelp(
      "How long to keep retrying while a server is unavailable.", valueName: "DURATION"))
  var retryFor = "10m"
  @Flag(help: "Print the number of copied records as JSON.") var json = false
  @OptionGroup(title: "Source server") var serverOptions: ServerOptions
  @OptionGroup(title: "Destination server (by default, the source server)")
  var target: DestinationOptions

  func validate() throws {
    if DurationArgument.parse(retryFor) == nil {
      throw ValidationError("--retry-for must be a duration such as 30s or 10m.")
    }
  }

  func execute() throws(CommandError) {
    let reader = Client(try serverOptions.server())
    let writer = Client(try target.server(source: reader.server))
    let original = try reader.json(ClientRequest("GET", ClientRequest.path("streams", source)))
    let sourceShards = try reader.shards(of: source)
    let file = try CopyStateFile(for: [reader.server.url, source, writer.server.url, destination])
    let copy = try findOrCreate(
      like: original, writer, isSameServer: reader.server.url == writer.server.url)
    let streams = [original, copy].map { stream in
      ["name", "incarnation", "created_at"].map { stream[$0]?.displayText ?? "" }.joined(
        separator: " ")
    }
    guard streams[0] != streams[1] else {
      throw CommandError(
        "the source and the destination are the same stream",
        hint: "Choose another name, or select another server with --to-url or --to-profile.",
        code: ExitCodes.usage)
    }
    let hasTrimmedRows = original["table"] == true && sourceShards.contains { $0.earliest > 0 }
    if hasTrimmedRows, copy["table"] != true {
      Messages.warning("\(destination) is not a table, so it gets only the retained history")
    }
    let state = try startingState(
      saved: restart ? nil : try file.read(), streams: streams, sourceShards,
      try writer.shards(of: destination), withRows: hasTrimmedRows && copy["table"] == true)
    let retryPolicy = RetryPolicy(DurationArgument.parse(retryFor) ?? .zero)
    let copier = StreamCopier(
      from: CopyEndpoint(reader, original, retryPolicy),
      to: CopyEndpoint(writer, copy, retryPolicy),
      state: state, file: file, allowsOtherRecords: append)
    do throws(CommandError) {
      try copier.run(upTo: sourceShards.map(\.tail))
    } catch {
      guard error.problem?.code != "content_type_mismatch" else {
        throw CommandError(
          "the stream \"\(destination)\" rejected the records because of its fixed content type",
          hint: "Create a stream without --content-type, and copy to that one.")
      }
      guard error.problem?.code != "record_too_large" else {
        throw CommandError(
          "the source has a record that exceeds the destination's limit",
          hint: "Raise --record-bytes-max on its server, and run this command again to resume.")
      }
      Messages.notice(
        "\(Readable.count(copier.copied, "record")) copied; run the same command again to resume")
      throw error
    }
    if json {
      let counts: JSONValue = [
        "copied": .integer(Int64(copier.copied)), "missed": .integer(Int64(copier.missed)),
      ]
      return Terminal.output.write(json: Array(counts.text().utf8))
    }
    Terminal.output.write("\(Readable.count(copier.copied, "record")) copied to \(destination)\n")
  }

  private func findOrCreate(like original: JSONValue, _ writer: Client, isSameServer: Bool)
    throws(CommandError)
    -> JSONValue
  {
    let path = ClientRequest.path("streams", destination)
    let existing: JSONValue
    do throws(CommandError) {
      existing = try writer.json(ClientRequest("GET", path))
    } catch {
      guard error.problem?.code == "stream_not_found" else { throw error }
      var settings = JSONObject()
      let lifecycle = ["content_type", "idle_ttl", "expires_at", "close_after"].filter {
        original[$0] != nil
      }
      // Copies are also made to keep the records of an expiring stream, so expiry is never the default.
      for field in ["shards", "retention", "labels", "table"] + (withLifecycle ? lifecycle : []) {
        settings[field] = original[field]
      }
      if original["default_retention"] == true {
        settings["retention"] = .members(["bytes": original.at("retention.bytes") ?? .null])
      }
      if !withLifecycle, !lifecycle.isEmpty {
        Messages.warning(
          "without --with-lifecycle, the copy does not get the source's "
            + lifecycle.joined(separator: ", "))
      }
      if let local = original["tier"]?["local"], !local.isNull {
        if isSameServer {
          settings["tier"] = .members(["local": local])
        } else {
          Messages.warning("the source is tiered, but the copy stays on the destination's disks")
        }
      }
      if let shards { settings["shards"] = .integer(Int64(shards)) }
      return try writer.json(ClientRequest("PUT", path, json: .object(settings)))
    }
    if let shards, let count = existing["shards"]?.asInteger, count != shards {
      throw CommandError(
        "the stream \"\(destination)\" already exists with \(Readable.count(Int(count), "shard")), "
          + "not \(shards)", hint: "Omit --shards, or copy to a new stream.")
    }
    return existing
  }

  private func startingState(
    saved: CopyState?, streams: [String], _ sources: [ShardInfo], _ destinations: [ShardInfo],
    withRows: Bool
  ) throws(CommandError) -> CopyState {
    let tails = destinations.map(\.tail)
    guard var state = saved, state.streams == streams, state.positions.count == sources.count,
      state.tails.count == tails.count
    else {
      let records = destinations.reduce(0) { $0 + $1.records }
      guard records == 0 || append else {
        throw CommandError(
          "the stream \"\(destination)\" already contains "
            + "\(Readable.count(records, "record")), and "
            + "there is no saved progress to resume from",
          hint: "Copy to a new stream, or use --append to add all records after them.")
      }
      var state = CopyState(
        streams: streams, positions: sources.map { withRows ? 0 : $0.earliest }, tails: tails)
      if withRows { state.rowsToken = "" }
      return state
    }
    guard zip(state.tails, tails).allSatisfy(<=),
      zip(state.positions, sources.map(\.tail)).allSatisfy(<=)
    else {
      throw CommandError(
        "cannot resume: one of the streams is shorter than it was during the earlier copy, for "
          + "example because it was restored from a backup", hint: "Copy to a new stream.")
    }
    // With no page pending, everything after the saved tails is from other clients.
    if state.pending == nil, append || state.rowsToken != nil { state.tails = tails }
    Messages.notice("resuming an earlier copy")
    return state
  }
}

/// The source's token and client certificate are never sent to another server.
struct DestinationOptions: ParsableArguments {
  @Option(help: ArgumentHelp("Server URL.", valueName: "URL")) var toUrl: String?
  @Option(help: ArgumentHelp("Profile to use.", valueName: "NAME")) var toProfile: String?
  @Option(help: ArgumentHelp("Access token. Use @PATH to read it from a file.", valueName: "TOKEN"))
  var toToken: String?
  @Option(
    help: ArgumentHelp(
      "CA certificates (PEM) to trust when verifying the server.", valueName: "PATH"))
  var toCacert: String?

  func validate() throws {
    if toUrl != nil, toProfile != nil {
      throw ValidationError("--to-url conflicts with --to-profile. Use only one of them.")
    }
  }

  func server(source: ServerEndpoint) throws(CommandError) -> ServerEndpoint {
    var server = source
    if let toProfile { server = try Profiles.read().server(toProfile) }
    if let toUrl {
      let url = try ServerEndpoint.checked(url: toUrl, from: "--to-url")
      if url != source.url { server = ServerEndpoint(url: url) }
    }
    if let toToken { server.token = try ServerOptions.token(toToken, flag: "--to-token") }
    server.caFile = toCacert ?? server.caFile ?? EnvironmentVariables["SSL_CERT_FILE"]
    return server
  }
}
