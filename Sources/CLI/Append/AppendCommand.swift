// `millrace append`: files and pipes into a stream, each record once.
import ArgumentParser
import Glibc
import Wire

struct AppendCommand: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "append", abstract: "Append records to a stream from files or standard input.",
    discussion: """
        millrace append orders orders.ndjson
        millrace append orders export.csv --key .customer
        millrace append orders 2026-*.json.gz
        tail -F app.log | millrace append logs --lines

      The input can be NDJSON (one JSON value per line), a JSON array, CSV or TSV with a header, \
      or plain text (--lines). It may be compressed with gzip. UTF-8 and UTF-16 are detected \
      automatically; use --encoding for other encodings.

      Failed requests are retried and deduplicated, so each record is appended exactly once. If \
      the command is interrupted while it appends files, run it again to resume.

      In CSV and TSV input, a numeric cell such as 12.50 becomes a JSON number. The cell stays a \
      string if conversion would change it (007, or more than 15 digits) or if it is ambiguous \
      (1.200 in a semicolon-separated file). Use --text to keep a whole column as strings. Empty \
      cells become null, and empty rows are skipped.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var stream: String
  @Argument(
    help: "Files to append. Use - or omit this argument to read standard input.",
    completion: .file())
  var files: [String] = []

  @Option(
    help: ArgumentHelp(
      """
      JSON field or CSV column to use as the record key, such as .user.id. Records with the same \
      key stay in order.
      """,
      valueName: "FIELD"))
  var key: String?
  @Option(
    help: ArgumentHelp(
      """
      Input format: ndjson, json, csv, tsv or lines. By default, the format is detected from the \
      file name and contents.
      """,
      valueName: "FORMAT"))
  var format: InputFormat?
  @Flag(help: "Append each line of text as one record.") var lines = false
  @Flag(help: "Create the stream, with one shard, if it does not exist.") var create = false
  @Flag(help: "Start from the beginning instead of resuming an interrupted run.") var restart =
    false
  @Option(
    help: ArgumentHelp(
      "How long to keep retrying while the server is unavailable.", valueName: "DURATION"))
  var retryFor = "10m"

  @Option(
    help: ArgumentHelp(
      "Input encoding: \(TextEncoding.names). By default, UTF-8 or UTF-16 is detected.",
      valueName: "NAME"))
  var encoding: String?
  @Option(
    help: ArgumentHelp(
      "CSV/TSV: the field separator. By default, comma, semicolon, tab or | is detected.",
      valueName: "CHAR"))
  var separator: String?
  @Option(
    help: ArgumentHelp("CSV/TSV: column names, for input that has no header.", valueName: "A,B,…"))
  var header: String?
  @Option(help: ArgumentHelp("CSV/TSV: number of lines to skip before the header.", valueName: "N"))
  var skip = 0
  @Option(
    help: ArgumentHelp(
      "CSV/TSV: columns to keep as strings. Use * for all columns.", valueName: "A,B,…"))
  var text: String?
  @Flag(help: "CSV/TSV: treat the comma as the decimal separator, as in 12,5.") var decimalComma =
    false

  @Flag(help: "Print the number of appended records as JSON.") var json = false
  @OptionGroup(title: "Server") var place: ServerOptions

  func validate() throws {
    if lines, format != nil, format != .lines {
      throw ValidationError("--lines conflicts with --format. Use only one of them.")
    }
    if key != nil, lines || format == .lines {
      throw ValidationError(
        "--key cannot be used with plain text lines, because they have no fields.")
    }
    if DurationText.parse(retryFor) == nil {
      throw ValidationError("--retry-for must be a duration such as 30s or 10m.")
    }
    if let encoding, TextEncoding(rawValue: encoding.lowercased()) == nil {
      throw ValidationError(
        "--encoding must be one of \(TextEncoding.names). Convert other encodings first: iconv "
          + "-f \(encoding) -t UTF-8 FILE | millrace append \(stream)")
    }
    if let separator, Self.sign(separator) == nil {
      throw ValidationError("--separator must be a single ASCII character or the word `tab`.")
    }
    if skip < 0 { throw ValidationError("--skip must be 0 or greater.") }
  }

  private static func sign(_ text: String) -> UInt8? {
    if ["tab", "\\t"].contains(text) { return 0x09 }
    return text.utf8.count == 1 && text != "\"" && text != "\n" ? text.utf8.first : nil
  }

  func execute() throws(CommandError) {
    let paths = files.isEmpty ? ["-"] : files
    let sizes = try paths.map { path throws(CommandError) in try Self.size(path) }
    if paths == ["-"], isatty(STDIN_FILENO) == 1 {
      Terminal.error.write("millrace: reading records from the terminal; press Ctrl-D to finish\n")
    }
    let client = Client(try place.server())
    let incarnation = try find(client)
    // A pipe's bytes are gone once they are read.
    let isLasting = !paths.contains("-") && !sizes.contains(nil)
    let resumption =
      isLasting ? try Resumption(server: client.server, stream: stream, files: paths) : nil
    var settings = Appender.Settings(
      stream: stream, incarnation: incarnation, files: paths,
      patience: DurationText.parse(retryFor) ?? .zero, fingerprint: fingerprint)
    settings.format = lines ? .lines : format
    settings.encoding = encoding.flatMap { TextEncoding(rawValue: $0.lowercased()) }
    settings.key = key.map(Self.pointer)
    settings.table = table
    if let resumption { try look(at: resumption, incarnation) }
    let total = sizes.contains(nil) ? nil : sizes.compactMap(\.self).reduce(0, +)
    let appender = Appender(client, settings, resumption, bytesTotal: total)
    try appender.run()
    report(appender)
  }

  /// nil of what is no file.
  private static func size(_ path: String) throws(CommandError) -> Int? {
    var status = stat()
    guard (path == "-" ? fstat(STDIN_FILENO, &status) : stat(path, &status)) == 0 else {
      throw CommandError(
        "cannot read \(path): \(String(cString: strerror(errno)))", code: ExitCodes.noInput)
    }
    return status.st_mode & S_IFMT == S_IFREG ? Int(status.st_size) : nil
  }

  /// Which stream of the name it is.
  private func find(_ client: Client) throws(CommandError) -> String {
    let path = Request.path("streams", stream)
    do throws(CommandError) {
      return try client.json(Request("GET", path))["incarnation"]?.asString ?? ""
    } catch {
      guard create, error.problem?.code == "stream_not_found" else { throw error }
      return try client.json(Request("PUT", path, json: [:]))["incarnation"]?.asString ?? ""
    }
  }

  /// `.user.id`, `/user/id`, or a name as it is.
  static func pointer(_ text: String) -> JSONPointer {
    if text.hasPrefix("/"), let pointer = JSONPointer(text) { return pointer }
    guard text.hasPrefix("."), text.count > 1 else { return JSONPointer(tokens: [text]) }
    return JSONPointer(tokens: text.dropFirst().split(separator: ".").map(String.init))
  }

  private var table: TableOptions {
    var table = TableOptions()
    table.separator = separator.flatMap(Self.sign)
    table.header = header.map {
      $0.split(separator: ",", omittingEmptySubsequences: false).map { String($0).trimmed }
    }
    table.skipped = skip
    table.text = Set((text ?? "").split(separator: ",").map { String($0).trimmed })
    table.hasDecimalCommas = decimalComma
    return table
  }

  /// Not the encoding: whoever names it after a fault goes on with the same records.
  private var fingerprint: String {
    let format = lines ? "lines" : format?.rawValue ?? ""
    var text = [
      format, key ?? "", separator ?? "", header ?? "", String(skip), text ?? "",
      String(decimalComma),
    ].joined(separator: "\n")
    return text.withUTF8 { String(CRC32C.checksum(UnsafeRawBufferPointer($0)), radix: 16) }
  }

  private func look(at resumption: Resumption, _ incarnation: String) throws(CommandError) {
    guard let place = resumption.place else { return }
    let hasSentNothing = place.start.records == 0 && place.ends.isEmpty
    if restart || place.incarnation != incarnation || hasSentNothing { return resumption.forget() }
    guard place.options == fingerprint else {
      throw CommandError(
        "an earlier run with different options was interrupted after "
          + Readable.count(place.start.records, "record"),
        hint:
          "Use the same options to resume. Or use --restart to append everything, which "
          + "duplicates the records that were already appended.")
    }
    let late = resumption.age > .seconds(86_000) && !place.ends.isEmpty
    Terminal.error.write(
      "millrace: resuming an interrupted run after record \(Readable.number(place.start.records))"
        + (late
          ? "; that run is too old for deduplication, so the next few records may be duplicated\n"
          : "\n"))
  }

  private func report(_ appender: Appender) {
    if appender.damagedLines > 0 {
      Terminal.error.write(
        "millrace: \(Readable.count(appender.damagedLines, "line")) contained invalid UTF-8; the "
          + "invalid bytes were replaced with \u{fffd}\n")
    }
    if appender.hasCommaNumbers {
      Terminal.error.write(
        "millrace: cells such as 12,50 were kept as strings; use --decimal-comma to convert them "
          + "to numbers\n")
    }
    if let column = appender.mixedColumn {
      Terminal.error.write(
        "millrace: column \"\(Terminal.error.escaped(column))\" contains both numbers and "
          + "strings such as 007; use --text '\(Terminal.error.escaped(column))' to keep the "
          + "whole column as strings\n")
    }
    if json {
      let counts: JSONValue = [
        "appended": .integer(Int64(appender.appended)),
        "appended_before": .integer(Int64(appender.recordsBefore)),
      ]
      return Terminal.output.write(json: Array(counts.text().utf8))
    }
    let count = Readable.count(appender.appended, "record")
    Terminal.output.write("\(count) appended to \(Terminal.output.escaped(stream))\n")
  }
}
