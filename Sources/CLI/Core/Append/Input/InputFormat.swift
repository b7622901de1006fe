// The input formats, and their detection from a file's name and contents.
import ArgumentParser
import Wire

package enum InputFormat: String, CaseIterable, ExpressibleByArgument {
  case ndjson, json, csv, tsv, lines

  package var isTable: Bool { self == .csv || self == .tsv }

  /// The format that a file's extension specifies, ignoring `.gz`.
  init?(fileName: String) {
    var name = fileName.lowercased()[...]
    if name.hasSuffix(".gz") { name = name.dropLast(3) }
    guard let dot = name.lastIndex(of: ".") else { return nil }
    switch name[name.index(after: dot)...] {
    case "ndjson", "jsonl", "jsonlines", "ldjson": self = .ndjson
    case "csv": self = .csv
    case "tsv", "tab": self = .tsv
    default: return nil
    }
  }

  /// Chooses between `.ndjson` and `.json`. Returns nil if it needs more input.
  /// - Parameter isNamedNDJSON: Whether the file's extension says that each line is a record.
  static func detectJSON(in text: InputText, isNamedNDJSON: Bool) throws(CommandError)
    -> InputFormat?
  {
    let window = text.window
    guard let start = window[window.byteOrderMarkLength()...].firstIndex(where: { !$0.isBlank })
    else {
      try text.checkSize(of: "the leading white space")
      return text.isEnded ? .ndjson : nil
    }
    let lineBreak = window.lineBreak(from: start)
    let line = window[slice: start..<lineBreak.lowerBound]
    let isArray = window[start] == UInt8(ascii: "[")
    let isContainer = isArray || window[start] == UInt8(ascii: "{")
    if lineBreak.isEmpty, !text.isEnded {
      return window.count <= 1 << 20 ? nil : isNamedNDJSON ? .ndjson : .json
    }
    let isOnlyLine = window[slice: lineBreak.lowerBound..<window.count].isBlank
    if isNamedNDJSON {
      if isOnlyLine, line.starts(with: "[{".utf8) {
        guard text.isEnded || window.count > 1 << 20 else { return nil }
        text.warn(
          once: "array",
          "the only line is an array, which becomes one record; to append its elements, use "
            + "--format json")
      }
      return isContainer && line.dropFirst().allSatisfy(\.isBlank) ? .json : .ndjson
    }
    do throws(JSONFault) {
      _ = try JSONScanner.extent(line)
    } catch {
      if isContainer { return error.isCutShort || error.follows ? .json : .ndjson }
      if error.follows, lineBreak.isEmpty, window[start] == .quote { return .json }
      throw text.error(
        "the input is not valid JSON",
        hint: "Use --format csv for CSV input, --lines to append each line of text as one "
          + "record, or --binary to append the whole input as one record.")
    }
    // A single array holds the records. If more lines follow, each line is one record.
    guard isArray, isOnlyLine else { return .ndjson }
    try text.checkSize(of: "the line")
    return text.isEnded ? .json : nil
  }
}
