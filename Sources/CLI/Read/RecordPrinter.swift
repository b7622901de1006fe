// Records on standard output: lines of JSON for programs, and for people what they look for first.
import ArgumentParser
import Glibc
import Wire

/// How records are written.
struct RecordForm: ParsableArguments {
  @Flag(
    help:
      """
      Print each record as one line of JSON. This is the default when the output is a pipe or a \
      file.
      """) var json = false
  @Flag(help: "Print only the record values, one per line.") var values = false
  @Flag(
    help:
      "Print the time, key and value in a human-readable format. This is the default on a terminal."
  ) var text = false

  func validate() throws {
    if [json, values, text].filter(\.self).count > 1 {
      throw ValidationError("Use only one of --json, --values and --text.")
    }
  }
}

/// What a record has to hold to be shown.
struct RecordChoice: ParsableArguments {
  @Option(help: ArgumentHelp("Print only records with this key.", valueName: "KEY"))
  var key: String?
  @Option(
    help: ArgumentHelp(
      """
      Print only records whose value matches this extended regular expression (as in `grep -E`). \
      If you repeat the option, a record must match at least one pattern.
      """, valueName: "PATTERN"))
  var grep: [String] = []
  @Flag(name: [.short, .long], help: "Make --grep case-insensitive.")
  var ignoreCase = false

  func patterns() throws(Fault) -> [TextPattern] {
    try grep.map { text throws(Fault) in try TextPattern(text, ignoresCase: ignoreCase) }
  }
}

/// A POSIX extended regular expression.
final class TextPattern {
  private var expression = regex_t()

  init(_ text: String, ignoresCase: Bool) throws(Fault) {
    // What a character is, in any language.
    setlocale(LC_CTYPE, "C.UTF-8")
    let flags = REG_EXTENDED | REG_NOSUB | (ignoresCase ? REG_ICASE : 0)
    let code = regcomp(&expression, text, flags)
    guard code == 0 else {
      var reason = [CChar](repeating: 0, count: 200)
      regerror(code, &expression, &reason, reason.count)
      let words = String(
        decoding: reason.prefix { $0 != 0 }.map(UInt8.init(bitPattern:)), as: UTF8.self)
      throw Fault(
        "--grep: \(text) is not a valid regular expression: \(words)",
        remedy: "To match a special character literally, escape it with a backslash: \\(, \\[, \\+",
        code: ExitCodes.usage)
    }
  }

  deinit { regfree(&expression) }

  func matches(_ text: String) -> Bool { regexec(&expression, text, 0, nil, 0) == 0 }
}

/// Gathers what a page gives, and writes it at once.
final class RecordPrinter {
  private enum Form { case json, values, people }

  private static let bytesMax = 1 << 20

  private let form: Form
  private let patterns: [TextPattern]
  /// Several streams are shown, each with its name.
  private let namesStreams: Bool
  private let output = Terminal.output
  private var lines: [UInt8] = []

  init(_ form: RecordForm, _ patterns: [TextPattern], namesStreams: Bool) {
    let looks = form.text || (output.isTerminal && !form.json && !form.values)
    self.form = form.values ? .values : looks ? .people : .json
    self.patterns = patterns
    self.namesStreams = namesStreams
  }

  /// Whether the record is one that is shown.
  @discardableResult
  func add(_ text: UnsafeRawBufferPointer, of stream: String) throws(Fault) -> Bool {
    if form == .json, patterns.isEmpty {
      addJSON(text, of: stream)
      return true
    }
    guard let record = StoredRecord(text) else {
      throw Fault(
        "the server returned a record without a valid shard and offset", code: ExitCodes.unreachable
      )
    }
    if !patterns.isEmpty {
      guard let value = record.text, patterns.contains(where: { $0.matches(value) }) else {
        return false
      }
    }
    switch form {
    case .json: addJSON(text, of: stream)
    case .values: addValue(record.bytes)
    case .people: lines += Array(sentence(record, of: stream).utf8)
    }
    if lines.count >= Self.bytesMax { flush() }
    return true
  }

  func flush() {
    lines.withUnsafeBytes { output.write($0) }
    lines.removeAll(keepingCapacity: true)
  }

  private func addJSON(_ text: UnsafeRawBufferPointer, of stream: String) {
    var text = text
    if output.isTerminal {
      // Through what keeps a terminal from being steered.
      flush()
      let name = namesStreams ? "{\"stream\":\"\(stream)\"," : "{"
      return output.write(json: Array(name.utf8) + text.dropFirst())
    }
    if namesStreams {
      lines += Array("{\"stream\":\"\(stream)\",".utf8)
      text = UnsafeRawBufferPointer(rebasing: text.dropFirst())
    }
    lines.append(contentsOf: text)
    lines.append(0x0a)
    if lines.count >= Self.bytesMax { flush() }
  }

  private func addValue(_ bytes: [UInt8]) {
    if output.isTerminal {
      lines += Array(output.harmless(String(decoding: bytes, as: UTF8.self)).utf8)
    } else {
      lines += bytes
    }
    lines.append(0x0a)
  }

  // MARK: - For people

  /// `2026-01-01 12:00:00.123  orders  ada  {"total":12.5}`
  private func sentence(_ record: StoredRecord, of stream: String) -> String {
    var parts = [output.coloured(Self.localTime(record.time), .dim)]
    if namesStreams { parts.append(output.coloured(stream, colour(of: stream))) }
    if let key = record.key, !key.isEmpty {
      parts.append(output.coloured(output.harmless(key, breakable: false), .cyan))
    }
    for (name, value) in record.headers {
      parts.append(output.coloured(output.harmless("\(name)=\(value)", breakable: false), .dim))
    }
    switch record.value {
    case .json:
      let text = output.harmless(record.text ?? "", breakable: false)
      parts.append(output.isColoured ? coloured(json: text) : text)
    case .opaque(let bytes, let type):
      let size = "(\(Words.bytes(bytes.count)) of \(output.harmless(type, breakable: false)))"
      parts.append(record.text.map { output.harmless($0) } ?? output.coloured(size, .dim))
    }
    return parts.joined(separator: "  ") + "\n"
  }

  private func colour(of stream: String) -> Terminal.Colour {
    let colours: [Terminal.Colour] = [.yellow, .blue, .green, .red]
    return colours[Int(KeyHash.xxh64(stream) % UInt64(colours.count))]
  }

  /// In the time zone of whoever looks on.
  private static func localTime(_ text: String) -> String {
    guard let moment = RFC3339.parse(text) else { return text }
    let digits = String(1000 + moment.milliseconds % 1000).dropFirst()
    return written(time_t(moment.milliseconds / 1000), "%Y-%m-%d %H:%M:%S") + "." + digits
  }

  /// What clocks on the wall say.
  static var clockTime: String { written(time(nil), "%H:%M:%S") }

  private static func written(_ seconds: time_t, _ format: String) -> String {
    var seconds = seconds
    var parts = tm()
    localtime_r(&seconds, &parts)
    var buffer = [CChar](repeating: 0, count: 64)
    let count = strftime(&buffer, buffer.count, format, &parts)
    return String(decoding: buffer.prefix(count).map(UInt8.init(bitPattern:)), as: UTF8.self)
  }

  /// Names blue, texts green, numbers and words yellow.
  private func coloured(json text: String) -> String {
    let bytes = Array(text.utf8)
    var result = ""
    var place = 0
    func part(_ end: Int) -> String { String(decoding: bytes[place..<end], as: UTF8.self) }
    while place < bytes.count {
      var end = place + 1
      switch bytes[place] {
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
      place = end
    }
    return result
  }
}
