// Prints records on standard output in the format that the user selected.
import ArgumentParser
import Glibc
import Wire

package struct OutputOptions: ParsableArguments {
  package init() {}

  @Flag(
    help:
      """
      Print each record as one line of JSON. This is the default when the output is a pipe or a \
      file.
      """) var json = false
  @Flag(help: "Print only the record values, one per line.") var values = false
  @Flag(help: "Like --values, but print JSON strings without quotes or escapes, as `jq -r` does.")
  package var raw = false
  @Flag(
    help:
      "Print the time, key and value in a human-readable format. This is the default on a terminal."
  ) var text = false
  @Flag(
    help:
      "Print CSV with a header row. Text that looks like a formula gets a leading apostrophe."
  ) var csv = false
  @Option(
    help: ArgumentHelp(
      "Print CSV with these columns. The fields are \(RecordField.names).", valueName: "FIELD,…"))
  var columns: String?
  @OptionGroup var csvOptions: CSVOptions
  @Option(
    help: ArgumentHelp(
      "Print a line such as '{key}\\t{value.total}' for each record, with the fields of --columns.",
      valueName: "TEXT"))
  var template: String?

  /// The format flags that were given. `--raw` refines `--values`, and `--columns` refines `--csv`.
  package var given: [String] {
    [
      ("--json", json), (raw ? "--raw" : "--values", values || raw), ("--text", text),
      (csv ? "--csv" : "--columns", csv || columns != nil), ("--template", template != nil),
    ].filter(\.1).map(\.0)
  }

  package func validate() throws {
    if given.count > 1 {
      throw ValidationError("Use only one of \(given.joined(separator: " and ")).")
    }
  }
}

/// Buffers its output until `flush`, or until the buffer is full.
package final class RecordPrinter {
  private enum Format {
    case json, values, raw, text
    case csv(RecordCSV)
    case template(RecordTemplate)
  }

  private static let bytesMax = 1 << 20

  private var format: Format
  /// Whether each record shows its stream, because several streams are read.
  private let namesStreams: Bool
  private let output = Terminal.output
  private var lines: [UInt8] = []

  package init(_ options: OutputOptions, namesStreams: Bool = false) throws(CommandError) {
    self.namesStreams = namesStreams
    if let template = options.template {
      format = .template(try RecordTemplate(template))
    } else if options.csv || options.columns != nil {
      let all = (namesStreams ? "stream," : "") + "shard,offset,timestamp,key,headers,value"
      let csv = try RecordCSV(
        columns: options.columns ?? all, escapesFormulas: options.csvOptions.escapesFormulas)
      format = .csv(csv)
      lines = Array(csv.header.utf8) + [0x0a]
    } else if options.raw || options.values {
      format = options.raw ? .raw : .values
    } else {
      format = options.text || (output.isTerminal && !options.json) ? .text : .json
    }
  }

  package func add(_ json: JSONSlice, of stream: String) throws(CommandError) {
    func record() throws(CommandError) -> StoredRecord { try StoredRecord.checked(json) }
    switch format {
    case .json where output.isTerminal:
      return output.write(json: jsonPrefix(stream) + json.bytes.dropFirst())
    case .json where namesStreams: lines += jsonPrefix(stream) + json.bytes.dropFirst()
    case .json: lines += json.bytes
    case .values: lines += escaped(try record().bytes)
    case .raw: lines += escaped(try record().rawBytes)
    case .text: lines += textLine(try record(), of: stream).utf8
    case .template(let template): lines += template.line(try record(), in: stream, escape: escaped)
    case .csv(var csv):
      lines += escaped(Array(csv.row(try record(), in: stream).utf8))
      format = .csv(csv)
    }
    lines.append(0x0a)
    if lines.count >= Self.bytesMax { flush() }
  }

  package func flush() {
    output.write(lines)
    lines.removeAll(keepingCapacity: true)
  }

  /// Replaces the opening brace of a record. Stream names need no escaping.
  private func jsonPrefix(_ stream: String) -> [UInt8] {
    Array((namesStreams ? "{\"stream\":\"\(stream)\"," : "{").utf8)
  }

  /// Escapes control characters for a terminal. Pipes and files get the exact bytes.
  private func escaped(_ bytes: [UInt8]) -> [UInt8] {
    output.isTerminal ? Array(output.escaped(String(decoding: bytes, as: UTF8.self)).utf8) : bytes
  }

  // MARK: - Human-readable format

  /// `2026-01-01 12:00:00.123  orders  ada  {"total":12.5}`
  private func textLine(_ record: StoredRecord, of stream: String) -> String {
    var parts = [output.coloured(Self.localTime(record.time), .dim)]
    if namesStreams { parts.append(output.coloured(stream, colour(of: stream))) }
    if let key = record.key, !key.isEmpty {
      parts.append(output.coloured(output.escaped(key, keepingLineBreaks: false), .cyan))
    }
    for (name, value) in record.headers {
      parts.append(
        output.coloured(output.escaped("\(name)=\(value)", keepingLineBreaks: false), .dim))
    }
    switch record.value {
    case .json:
      let text = output.escaped(record.text ?? "", keepingLineBreaks: false)
      parts.append(output.isColoured ? coloured(json: text) : text)
    case .opaque(let bytes, let type):
      let size =
        "(\(Readable.bytes(bytes.count)) of \(output.escaped(type, keepingLineBreaks: false)))"
      parts.append(record.text.map { output.escaped($0) } ?? output.coloured(size, .dim))
    }
    return parts.joined(separator: "  ")
  }

  private func colour(of stream: String) -> Terminal.Colour {
    let colours: [Terminal.Colour] = [.yellow, .blue, .green, .red]
    return colours[Int(KeyHash.xxh64(stream) % UInt64(colours.count))]
  }

  /// Formats a timestamp in the user's time zone.
  private static func localTime(_ text: String) -> String {
    guard let moment = RFC3339.parse(text) else { return text }
    let digits = String(1000 + moment.milliseconds % 1000).dropFirst()
    return formatted(time_t(moment.milliseconds / 1000), "%Y-%m-%d %H:%M:%S") + "." + digits
  }

  /// The current local time of day.
  package static var clockTime: String { formatted(time(nil), "%H:%M:%S") }

  private static func formatted(_ seconds: time_t, _ format: String) -> String {
    var seconds = seconds
    var parts = tm()
    localtime_r(&seconds, &parts)
    var buffer = [CChar](repeating: 0, count: 64)
    let count = strftime(&buffer, buffer.count, format, &parts)
    return String(decoding: buffer.prefix(count).map(UInt8.init(bitPattern:)), as: UTF8.self)
  }

  /// Colours member names blue, strings green and other values yellow.
  private func coloured(json text: String) -> String {
    let bytes = Array(text.utf8)
    var result = ""
    var index = 0
    func part(_ end: Int) -> String { String(decoding: bytes[index..<end], as: UTF8.self) }
    while index < bytes.count {
      var end = index + 1
      switch bytes[index] {
      case UInt8(ascii: "\""):
        while end < bytes.count, bytes[end] != UInt8(ascii: "\"") {
          end += bytes[end] == UInt8(ascii: "\\") ? 2 : 1
        }
        end = min(end + 1, bytes.count)
        let next = bytes[end...].first { $0 != 0x20 && $0 != 0x09 }
        result += output.coloured(part(end), next == UInt8(ascii: ":") ? .blue : .green)
      case UInt8(ascii: "-"), UInt8(ascii: "0")...UInt8(ascii: "9"),
        UInt8(ascii: "a")...UInt8(ascii: "z"):
        while end < bytes.count, !" ,]}\t".utf8.contains(bytes[end]) { end += 1 }
        result += output.coloured(part(end), .yellow)
      default:
        while end < bytes.count, " ,:{}[]\t".utf8.contains(bytes[end]) { end += 1 }
        result += part(end)
      }
      index = end
    }
    return result
  }
}
