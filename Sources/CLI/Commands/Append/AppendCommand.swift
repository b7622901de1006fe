// `millrace append`: its options, and the setup of an append or a dry run.
import ArgumentParser
import Glibc
import Wire

struct AppendCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "append",
    abstract: "Append records to a stream from files, standard input or arguments.",
    discussion: """
        millrace append orders orders.ndjson
        millrace append orders export.csv --key .customer --dry-run
        millrace append orders --value '{"id":1}' --record-key ada
        millrace append images logo.png --binary --content-type image/png
        tail -F app.log | millrace append logs --lines

      The input can be NDJSON (one JSON value per line), a JSON array, CSV or TSV with a header, \
      or plain text (--lines). It may be compressed with gzip. UTF-8 and UTF-16 are detected \
      automatically; use --encoding for other encodings.

      Failed requests are retried and deduplicated, so each record is appended exactly once. If \
      the command is interrupted while it appends files, run it again to resume.

      A CSV or TSV column holds JSON numbers if all of its values in the first 4 MiB are numbers. \
      Columns of true and false, or of JSON objects and arrays, keep those types. Other columns \
      hold strings, including those with values such as 007 or long IDs. Empty cells become null, \
      and empty rows are skipped. A file without a header needs --header. If the input is \
      ambiguous, the command prints a line that starts with "warning:" to standard error. \
      Use --dry-run to check first.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var stream: String
  @Argument(
    help: "Files to append. Use - or omit this argument to read standard input.",
    completion: .file())
  var files: [String] = []

  @Option(
    parsing: .unconditionalSingleValue,
    help: ArgumentHelp(
      """
      Append this value instead of reading files. Text that is not JSON becomes a JSON string. \
      Can be repeated.
      """, valueName: "VALUE"))
  var value: [String] = []
  @Option(
    help: ArgumentHelp(
      """
      JSON field or CSV column to use as the record key, such as .user.id. Records with the same \
      key stay in order.
      """,
      valueName: "FIELD"))
  var key: String?
  @Option(help: ArgumentHelp("Literal key for all records.", valueName: "KEY"))
  var recordKey: String?
  @Option(
    help: ArgumentHelp("Header for all records. Can be repeated.", valueName: "NAME=VALUE"))
  var recordHeader: [String] = []
  @Option(help: ArgumentHelp("Append all records to this shard.", valueName: "N"))
  var shard: Int?
  @Option(
    help: ArgumentHelp(
      """
      Input format: ndjson, json, csv, tsv or lines. By default, the format is detected from the \
      file name and contents.
      """,
      valueName: "FORMAT"))
  var format: InputFormat?
  @Flag(help: "Append each line of text as one record.") var lines = false
  @Flag(help: "Append the unchanged bytes of each input as one record.") var binary = false
  @Option(
    help: ArgumentHelp(
      "Media type of --binary records. The default is application/octet-stream.", valueName: "TYPE")
  )
  var contentType: String?
  @Option(
    help: ArgumentHelp(
      "Input encoding: \(TextEncoding.names). By default, UTF-8 or UTF-16 is detected.",
      valueName: "NAME"))
  var encoding: String?
  @Flag(help: "Check the input and show how it is read, without appending anything.")
  var dryRun = false
  @Flag(help: "Create the stream, with one shard, if it does not exist.") var create = false
  @OptionGroup(title: "Expiry of a stream that --create creates") var expiry: ExpiryOptions
  @Flag(help: "Close the stream after the last record, so that its readers finish.")
  var close = false
  @Flag(help: "Start from the beginning instead of resuming an interrupted run.")
  var restart = false
  @Option(
    help: ArgumentHelp(
      "How long to keep retrying while the server is unavailable.", valueName: "DURATION"))
  var retryFor = "10m"
  @Flag(help: "Print the number of appended records as JSON.") var json = false

  @OptionGroup(title: "CSV and TSV") var table: TableFlags
  @OptionGroup(title: "Server") var serverOptions: ServerOptions

  private var inputFormat: InputFormat? { lines ? .lines : format }

  func validate() throws {
    let conflicts: [(Bool, String, String)] = [
      (lines && format != nil && format != .lines, "--lines", "--format"),
      (binary && inputFormat != nil, "--binary", lines ? "--lines" : "--format"),
      (key != nil && recordKey != nil, "--key", "--record-key"),
      (!value.isEmpty && !files.isEmpty, "--value", "file arguments"),
      (!value.isEmpty && format?.isTable == true, "--value", "--format \(format ?? .csv)"),
    ]
    for (isConflict, first, second) in conflicts where isConflict {
      throw ValidationError("\(first) conflicts with \(second). Use only one of them.")
    }
    if key != nil, binary || inputFormat == .lines {
      throw ValidationError(
        "--key cannot be used with \(binary ? "binary records" : "plain text lines"), because "
          + "they have no fields. To give all records the same key, use --record-key.")
    }
    if DurationArgument.parse(retryFor) == nil {
      throw ValidationError("--retry-for must be a duration such as 30s or 10m.")
    }
    if let encoding, TextEncoding(name: encoding) == nil {
      throw ValidationError(
        "--encoding must be one of \(TextEncoding.names). Convert other encodings first: iconv "
          + "-f \(encoding) -t UTF-8 FILE | millrace append \(stream)")
    }
    if expiry.isSet, !create {
      throw ValidationError("--idle-ttl, --expires-at and --close-after require --create.")
    }
    if let shard, shard < 0 { throw ValidationError("--shard must be 0 or greater.") }
    guard recordHeaders.count == recordHeader.count else {
      throw ValidationError("--record-header must have the form NAME=VALUE.")
    }
    if recordHeader.count > 64 {
      throw ValidationError("--record-header is used \(recordHeader.count) times. The limit is 64.")
    }
    guard Set(recordHeaders.map { $0.0.lowercased() }).count == recordHeader.count else {
      throw ValidationError("--record-header sets the same name twice. Use each name once.")
    }
  }

  /// The valid `--record-header` options, each written as `NAME=VALUE` or `NAME: VALUE`.
  private var recordHeaders: [(String, String)] {
    recordHeader.compactMap { text in
      guard let index = text.firstIndex(where: { $0 == "=" || $0 == ":" }), index > text.startIndex
      else { return nil }
      let value = text[index...].dropFirst()
      return (String(text[..<index]), text[index] == ":" ? String(value).trimmed : String(value))
    }
  }

  func execute() throws(CommandError) {
    let paths = files.isEmpty && value.isEmpty ? ["-"] : files
    let sizes = try paths.map { path throws(CommandError) in try Self.regularFileSize(path) }
    let inputs = paths.map(Input.file) + value.map(Input.argument)
    let client = dryRun ? nil : Client(try serverOptions.server())
    let document = try client.flatMap(findStream)
    var tableOptions = table.options
    tableOptions.declare(document?["columns"]?.asObject ?? [:])
    let options = InputOptions(
      format: inputFormat, encoding: encoding.flatMap(TextEncoding.init(name:)), isBinary: binary,
      table: tableOptions)
    let encoder = BatchEncoder(
      keyField: key.map(Self.pointer), key: recordKey, headers: recordHeaders,
      binaryType: binary ? contentType ?? "application/octet-stream" : nil)
    // Only named regular files can be read again.
    let isResumable = value.isEmpty && !paths.contains("-") && !sizes.contains(nil)
    let warnings = Warnings()
    let hasTables = inputs.contains { options.tableFormat(of: $0) != nil }
    warnAboutUnusedFlags(hasTables: hasTables, isResumable: isResumable, warnings)
    if paths == ["-"], isatty(STDIN_FILENO) == 1 {
      Messages.notice("reading records from the terminal; press Ctrl-D to finish")
    }
    let source = InputSource(inputs, options, encoder, warnings)
    guard let client else { return try DryRun(source: source).run() }

    let found = document.map { $0["incarnation"]?.asString ?? "" }
    let incarnation = found ?? ""
    let resumeFile =
      isResumable
      ? try ResumeFile(server: client.server, stream: stream, files: paths, warnings) : nil
    if let found { try resumeFile?.resolveOverlaps(incarnation: found, restart: restart) }
    let knownSizes = sizes.compactMap(\.self)
    var resumed: ResumeFile.State?
    if let resumeFile, let state = try stateToResume(resumeFile, found) {
      let check = ResumeCheck(file: resumeFile, inputs: inputs, options: options)
      try resume(state, check, source, sizes: knownSizes, warnings)
      resumed = state
    }
    let settings = AppendJob.Settings(
      path: shard.map { ClientRequest.path("streams", stream, "shards", String($0), "records") }
        ?? ClientRequest.path("streams", stream, "records"),
      query: found == nil ? [("create", "true")] + expiry.query : [],
      incarnation: incarnation, retryFor: DurationArgument.parse(retryFor) ?? .zero,
      fingerprint: fingerprint, totalBytes: sizes.contains(nil) ? nil : knownSizes.reduce(0, +))
    let job = AppendJob(
      client, source, encoder, settings, resumeFile: resumeFile, resumed: resumed, warnings)
    try job.run()
    if close { _ = try client.send(StreamsClose.request(stream)) }
    report(job)
  }

  private func warnAboutUnusedFlags(hasTables: Bool, isResumable: Bool, _ warnings: Warnings) {
    let headerHint = "; to set a record header, use --record-header NAME=VALUE"
    for flag in table.givenFlags where !hasTables {
      warnings.report(
        "\(flag) is ignored, because it applies only to CSV and TSV input"
          + (flag == "--header" ? headerHint : " (see --format)"))
    }
    if hasTables, table.header?.contains("=") == true {
      warnings.report("--header names the columns of the table" + headerHint)
    }
    let unused = [
      (contentType != nil && !binary, "--content-type", "--binary"),
      (encoding != nil && (binary || !value.isEmpty), "--encoding", "text files and pipes"),
      (restart && !isResumable, "--restart", "files, which can be resumed"),
      (json && dryRun, "--json", "an append without --dry-run"),
    ]
    for (isUnused, flag, scope) in unused where isUnused {
      warnings.report("\(flag) is ignored, because it applies only to \(scope)")
    }
  }

  /// Returns nil for a pipe or a device.
  private static func regularFileSize(_ path: String) throws(CommandError) -> Int? {
    var status = stat()
    guard (path == "-" ? fstat(STDIN_FILENO, &status) : stat(path, &status)) == 0 else {
      var error = InputBytes.readError(path)
      if !path.contains(".") || path.contains(where: "{[\" ".contains) {
        error.hint = "To append the argument itself as a record, use --value."
      }
      throw error
    }
    return status.st_mode & S_IFMT == S_IFREG ? Int(status.st_size) : nil
  }

  /// Returns the stream, after creating it if `--create` allows it. Returns nil if the first
  /// append must create it, because the scope `streams:create` allows no other way.
  private func findStream(_ client: Client) throws(CommandError) -> JSONValue? {
    let path = ClientRequest.path("streams", stream)
    do throws(CommandError) {
      return try client.json(ClientRequest("GET", path))
    } catch {
      guard create, error.problem?.code == "stream_not_found" else { throw error }
      var fields = JSONObject()
      expiry.add(to: &fields)
      do throws(CommandError) {
        let request = ClientRequest("PUT", path, json: .object(fields))
        return try client.json(request)
      } catch {
        guard error.problem?.code == "forbidden" else { throw error }
        return nil
      }
    }
  }

  /// Parses `.user.id`, `/user/id` or a plain field name.
  static func pointer(_ text: String) -> JSONPointer {
    if text.hasPrefix("/"), let pointer = JSONPointer(text) { return pointer }
    guard text.hasPrefix("."), text.count > 1 else { return JSONPointer(tokens: [text]) }
    return JSONPointer(tokens: text.dropFirst().split(separator: ".").map(String.init))
  }

  /// A checksum of the options that affect the records. It omits the encoding, so that a run can resume with
  /// `--encoding` after an invalid byte. Resume files store the checksum, so add a new option to the end of `optional`,
  /// where it counts only if it is set.
  private var fingerprint: String {
    let fixed = [
      inputFormat?.rawValue ?? "", key ?? "", table.separator ?? "", table.header ?? "",
      String(table.skip), table.text ?? "", String(table.decimalComma),
    ]
    let optional: [String?] = [
      recordKey, shard.map(String.init), binary ? contentType ?? "" : nil, table.number,
      table.null, table.thousands, table.noQuotes ? "" : nil,
    ]
    let numbered = optional.enumerated().compactMap { index, value in value.map { "\(index)=\($0)" }
    }
    var text = (fixed + numbered + recordHeader).joined(separator: "\n")
    return text.withUTF8 { String(CRC32C.checksum(UnsafeRawBufferPointer($0)), radix: 16) }
  }

  private func stateToResume(
    _ file: ResumeFile, _ incarnation: String?
  ) throws(CommandError) -> ResumeFile.State? {
    // A run that created the stream by appending did not know its incarnation.
    guard let state = file.interrupted, !restart, incarnation != nil,
      state.incarnation == incarnation || state.incarnation.isEmpty,
      state.start.records > 0 || !state.batchEnds.isEmpty
    else {
      file.reset()
      return nil
    }
    guard state.version == ResumeFile.version else {
      throw CommandError(
        "cannot resume: the interrupted run saved its progress in format \(state.version), but "
          + "this program reads only format \(ResumeFile.version)",
        hint: "Finish that run with the version of millrace that started it. "
          + ResumeCheck.restartHint)
    }
    guard state.options == fingerprint else {
      throw CommandError(
        "an earlier run with different options was interrupted after "
          + Readable.count(state.start.records, "record"),
        hint: "Use the same options to resume. \(ResumeCheck.restartHint)")
    }
    return state
  }

  /// Verifies the inputs and moves `source` to the position at which the interrupted run stopped.
  private func resume(
    _ state: ResumeFile.State, _ check: ResumeCheck, _ source: InputSource, sizes: [Int],
    _ warnings: Warnings
  ) throws(CommandError) {
    try check.verify(state)
    let start = state.start
    guard try source.seek(to: start, bytesBefore: sizes.prefix(start.input).reduce(0, +))
    else { throw ResumeCheck.changed(source.inputs[min(start.input, sizes.count - 1)].name) }
    Messages.notice("resuming an interrupted run after record \(Readable.number(start.records))")
    // The server remembers a producer for one day.
    if time(nil) - check.file.savedAt > 86_000, !state.batchEnds.isEmpty {
      warnings.report(
        "that run is too old for deduplication, so the next few records may be duplicated")
    }
  }

  private func report(_ job: AppendJob) {
    if json {
      let counts: JSONValue = [
        "appended": .integer(Int64(job.appended)),
        "appended_before": .integer(Int64(job.recordsBefore)),
      ]
      return Terminal.output.write(json: Array(counts.text().utf8))
    }
    let count = Readable.count(job.appended, "record")
    Terminal.output.write("\(count) appended to \(Terminal.output.escaped(stream))\n")
  }
}
