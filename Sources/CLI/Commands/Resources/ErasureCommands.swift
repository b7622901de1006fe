// `millrace streams erase` and `erasures`: erase the records of a key, and follow the removal of their bytes.
import ArgumentParser
import Wire

struct StreamsErase: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "erase", abstract: "Permanently erase the records of a key.",
    discussion: """
        millrace streams erase orders --key user-7 --dry-run
        millrace streams erase orders --key user-7 --wait

      The records become unreadable at once, and their bytes are removed later. The output lists \
      the places that may still hold copies. Requires the scope `streams:erase`, and \
      a scope for each resource that it changes.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @Option(help: ArgumentHelp("Record key to erase. Can be repeated.", valueName: "KEY"))
  var key: [String] = []
  @Option(
    help: ArgumentHelp(
      """
      File with one key per line (at most 1,000), or - for standard input. Keeps the keys out of \
      your shell history.
      """, valueName: "FILE"))
  var keyFile: [String] = []
  @Flag(
    inversion: .prefixedNo,
    help: "Also erase the key from the tables, views, queries and streams that it has reached.")
  var cascade = true
  @Flag(help: "Count the records and list possible copies, but erase nothing.") var dryRun = false
  @Flag(help: "Wait until the bytes are removed, which can take hours or days.") var wait = false
  @OptionGroup var confirmation: ConfirmationOptions
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let keys = try Self.readKeys(key, files: keyFile)
    let client = try response.client()
    let subject =
      "\(Readable.count(keys.count, "key")) from stream \"\(name)\""
      + (cascade ? " and its pipeline" : "")
    if dryRun {
      Messages.ignored(["--wait": wait], because: "a dry run erases nothing")
      let preview = try send(keys, isDryRun: true, client)
      return write(preview, "Would erase \(records(in: preview)) with \(subject).")
    }
    if confirmation.isInteractive {
      let preview = try send(keys, isDryRun: true, client)
      if !response.json { writePlan(of: preview) }
      try confirmation.confirm("Permanently erase \(records(in: preview)) with \(subject)?")
    } else if !response.json, let preview = try? send(keys, isDryRun: true, client),
      preview["records"]?.asCount == 0, preview["records_complete"] == true
    {
      Messages.warning(
        "no record of stream \"\(name)\" matches. Check the spelling of the keys, unless their "
          + "records were already trimmed or erased.")
    }
    let result = try send(keys, isDryRun: false, client)
    let erasure = result["erasure"] ?? .null
    let outcome = "Erased \(subject) (erasure \(erasure["id"]?.displayText ?? ""))."
    guard wait else {
      return write(
        result,
        "\(outcome)\nTo see when the bytes are removed, run `millrace streams erasures \(name)`.")
    }
    if !response.json { write(result, outcome) }
    let done = try client.waitForRemoval(erasure, in: name)
    if response.json { return response.write(result.merging(adding: ["erasure": done])) }
    Terminal.output.write("\n\(done["warning"]?.asString ?? "The bytes are removed.")\n")
  }

  static func readKeys(_ given: [String], files: [String]) throws(CommandError) -> [String] {
    var keys = given
    for path in files { keys += try Self.lines(of: path) }
    // An empty key is most likely an unset shell variable.
    guard !keys.isEmpty, !keys.contains("") else {
      throw CommandError(
        "the key is missing or empty", hint: "Use --key KEY or --key-file FILE.",
        code: ExitCodes.usage)
    }
    let padded = keys.count { $0.first?.isWhitespace == true || $0.last?.isWhitespace == true }
    if padded > 0 {
      Messages.warning(
        "found leading or trailing whitespace in \(Readable.count(padded, "key")). Keys must match "
          + "exactly, so the same key without the whitespace is not erased.")
    }
    return keys
  }

  private static func lines(of path: String) throws(CommandError) -> [String] {
    var bytes: [UInt8]
    do throws(FileFault) {
      bytes = try SmallFile.read(path == "-" ? "/dev/stdin" : path, bytesMax: 4 << 20)
    } catch {
      throw CommandError(
        "--key-file: cannot read \(path): \(error.displayText)", code: ExitCodes.noInput)
    }
    let byteOrderMark = "\u{FEFF}".utf8
    if bytes.starts(with: byteOrderMark) { bytes.removeFirst(byteOrderMark.count) }
    guard !bytes.contains(0), let text = String(validating: bytes, as: UTF8.self) else {
      throw CommandError(
        "--key-file: \(path) is not UTF-8 text",
        hint: "Convert the file. For a binary key, send key_base64 to the HTTP API.",
        code: ExitCodes.usage)
    }
    return text.split { $0 == "\n" || $0 == "\r\n" || $0 == "\r" }.map(String.init)
  }

  private func send(_ keys: [String], isDryRun: Bool, _ client: Client) throws(CommandError)
    -> JSONValue
  {
    var body: JSONObject = ["keys": .array(keys.map(JSONValue.string))]
    body["cascade"] = .bool(cascade)
    var request = ClientRequest(
      "POST", ClientRequest.path("streams", name + ":erase"), json: .object(body),
      isIdempotent: true)
    if isDryRun { request.query = [("dry_run", "true")] }
    return try client.json(request)
  }

  private func records(in preview: JSONValue) -> String {
    (preview["records_complete"] == true ? "" : "at least ")
      + Readable.count(preview["records"]?.asCount ?? 0, "record")
  }

  private func write(_ result: JSONValue, _ outcome: String) {
    if response.json { return response.write(result) }
    Terminal.output.write("\(Terminal.output.escaped(outcome))\n")
    writePlan(of: result)
    write(result["copies"], under: "Copies may remain here", showing: "next_step")
  }

  private func writePlan(of result: JSONValue) {
    write(result["plan"], under: "The cascade covers", showing: "action")
  }

  private func write(_ places: JSONValue?, under title: String, showing field: String) {
    guard let places = places?.asArray else { return }
    Terminal.output.write("\n\(title):\n")
    Terminal.output.write(
      fields: places.map { item in
        let place = [item["type"], item["name"]].compactMap { $0?.asString }
        return ("  " + place.joined(separator: " "), item[field]?.displayText ?? "")
      })
  }
}

struct StreamsErasures: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "erasures", abstract: "List a stream's unfinished and recent erasures.",
    discussion: "Also works after the stream was deleted or has expired.\n\n\(ExitCodes.help)")

  @Argument(help: "Stream name.") var name: String
  @Flag(help: "First wait until the bytes of all current erasures are removed.") var wait = false
  @Option(
    help: ArgumentHelp(
      "First accept the copies that this erasure has left, or those of `all`.", valueName: "ID"))
  var dismiss: String?
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    let path = ClientRequest.path("streams", name, "erasures")
    if let dismiss {
      let query = dismiss == "all" ? [] : [(name: "erasure", value: dismiss)]
      _ = try response.client().send(
        ClientRequest("POST", path + ":dismiss", query: query, isIdempotent: true))
    }
    if wait {
      let client = try response.client()
      // A cascade can finish after a later erasure. The command also fails if the newest erasure is incomplete.
      for (index, erasure) in try client.list(path).enumerated()
      where index == 0 || erasure["state"] == "removing" {
        _ = try client.waitForRemoval(erasure, in: name)
      }
    }
    try response.list(
      path,
      [
        Column("ID", "id"), Column("STATE", "state"), Column(">KEYS", "key_count"),
        Column("REQUESTED", "requested_at"), Column("COMPLETED", "completed_at"),
        Column("WAITING FOR", cell: waitingFor), Column("COPIES", cell: copies),
        Column("WARNING", "warning"),
      ], none: "No key has been erased from this stream.")
  }
}

private func waitingFor(_ erasure: JSONValue) -> String {
  (erasure["waiting_for"]?.asArray ?? []).map(\.displayText).joined(separator: " ")
}

private func copies(_ erasure: JSONValue) -> String {
  (erasure["copies"]?.asArray ?? []).map { copy in
    [copy["type"], copy["name"]].compactMap { $0?.asString }.joined(separator: " ")
  }.joined(separator: ", ")
}

extension Client {
  /// Returns the erasure once it is done, and reports each new reason for the delay on standard error.
  func waitForRemoval(_ erasure: JSONValue, in stream: String, of collection: String = "streams")
    throws(CommandError)
    -> JSONValue
  {
    let path = ClientRequest.path(collection, stream, "erasures", erasure["id"]?.displayText ?? "")
    var (erasure, reported, pause) = (erasure, [String](), Duration.milliseconds(200))
    while erasure["state"] != "done" {
      guard erasure["state"] != "incomplete" else {
        var reasons = [waitingFor(erasure), erasure["warning"]?.asString ?? ""]
        if erasure["copies"] != nil {
          reasons.append(
            "Copies remain in: \(copies(erasure)). Erase them, and then run `millrace streams "
              + "erasures \(stream) --dismiss \(erasure["id"]?.displayText ?? "")`.")
        }
        throw CommandError(
          "the erasure is incomplete", hint: reasons.filter { !$0.isEmpty }.joined(separator: " "))
      }
      let reasons = (erasure["waiting_for"]?.asArray ?? []).map(\.displayText)
      for reason in reasons where !reported.contains(reason) {
        Messages.notice("the records are unreadable, but still stored. \(reason)")
      }
      reported = reasons
      try wait(pause)
      pause = min(pause * 3 / 2, .seconds(5))
      erasure = try json(ClientRequest("GET", path))
    }
    return erasure
  }
}
