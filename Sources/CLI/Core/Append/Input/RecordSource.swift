// Reads the records of all inputs of one command in order, and tracks the position in them.
import NIOCore
import Wire

package enum Input: Equatable {
  /// A file or a pipe. `-` is standard input.
  case file(String)
  /// The text of a `--value` option.
  case argument(String)

  package var name: String {
    if case .file(let path) = self { InputBytes.name(of: path) } else { "--value" }
  }
}

/// How to parse the inputs.
package struct InputOptions {
  package var format: InputFormat?
  package var encoding: TextEncoding?
  package var isBinary = false
  package var table = TableOptions()

  package init(
    format: InputFormat? = nil, encoding: TextEncoding? = nil, isBinary: Bool = false,
    table: TableOptions = TableOptions()
  ) {
    self.format = format
    self.encoding = encoding
    self.isBinary = isBinary
    self.table = table
  }

  /// The table format of `input`, if it is a table. Tables are never detected from their contents.
  package func tableFormat(of input: Input) -> InputFormat? {
    guard case .file(let path) = input, !isBinary else { return nil }
    return (format ?? InputFormat(fileName: path)).flatMap { $0.isTable ? $0 : nil }
  }
}

/// A position in the inputs: after a record, or at the start of an input.
package struct FilePosition: Equatable {
  /// The index of the input.
  package var input = 0
  /// The offset in the input's decoded text.
  var offset = 0
  var line = 1
  /// The CRC32C of the input's text before `offset`.
  var checksum: UInt32 = 0
  /// The number of records before this position, in all inputs.
  package var records = 0
  /// The column types that the sample of a table gave, which a resumed run must use too.
  var columnTypes: [ColumnType] = []
}

package final class InputSource {
  package enum Event {
    case record
    /// An input was read completely, and ended at this position.
    case inputEnded(FilePosition)
    /// A pipe has no complete record now.
    case wouldBlock
    case finished
  }

  package let inputs: [Input]
  package private(set) var position = FilePosition()
  /// The open input.
  package private(set) var text: InputText?
  package private(set) var format: InputFormat?

  private let options: InputOptions
  private let encoder: BatchEncoder
  private let warnings: Warnings
  private var reader: (any RecordReader)?
  private var bytesOfEarlierInputs = 0
  /// Whether each column of the previous table held numbers.
  private var previousColumns: [String: Bool] = [:]

  package init(
    _ inputs: [Input], _ options: InputOptions, _ encoder: BatchEncoder, _ warnings: Warnings
  ) {
    self.inputs = inputs
    self.options = options
    self.encoder = encoder
    self.warnings = warnings
  }

  package var table: TableReader? { reader as? TableReader }
  /// The bytes read from all inputs, before decompression.
  var bytesRead: Int { bytesOfEarlierInputs + (text?.source?.bytesRead ?? 0) }

  /// Appends the next record to `body`, in the encoder's format. Leaves `body` unchanged for other events and errors.
  package func next(into body: inout ByteBuffer) throws(CommandError) -> Event {
    guard position.input < inputs.count else { return .finished }
    let text =
      if let open = self.text { open } else {
        try InputText(inputs[position.input], options, warnings)
      }
    self.text = text
    while true {
      if reader == nil { reader = try makeReader(for: text) }
      let start = body.writerIndex
      switch try reader?.next(text, into: &body) ?? .needsInput {
      case .needsInput:
        // The reader runs once more after a pipe runs dry, because a table's sample may end there.
        let wasStarved = text.isStarved
        if try text.fill() == .wouldBlock, wasStarved { return .wouldBlock }
      case .ended: return .inputEnded(close(text))
      case .record(let line):
        guard encoder.finishRecord(in: &body, from: start) else {
          body.moveWriterIndex(to: start)
          throw text.error(
            "the --key field \"\(encoder.keyField?.tokens.joined(separator: ".") ?? "")\" is "
              + "missing or invalid", line: line,
            hint: "Every record must have this field or column. Its value must be a string, a "
              + "number or a boolean. To give all records the same key, use --record-key.")
        }
        if position.offset == 0, let table { adoptColumns(of: table, text) }
        (position.offset, position.line) = (text.offset, text.line)
        position.checksum = text.checksum
        position.records += 1
        return .record
      }
    }
  }

  /// Advances a new source to `target`, by parsing and discarding the earlier records of that input.
  /// - Returns: False if no record ends at `target`.
  package func seek(to target: FilePosition, bytesBefore: Int) throws(CommandError) -> Bool {
    position = FilePosition(input: target.input, columnTypes: target.columnTypes)
    bytesOfEarlierInputs = bytesBefore
    var discarded = ByteBuffer()
    while position.offset < target.offset {
      if let signal = Interruption.signal { throw .interrupted(by: signal) }
      guard case .record = try next(into: &discarded) else { return false }
      discarded.clear()
    }
    position.records = target.records
    return position.offset == target.offset
  }

  /// Returns nil if the format cannot be detected without more input.
  private func makeReader(for text: InputText) throws(CommandError) -> (any RecordReader)? {
    if options.isBinary { return SingleValueReader(.binary) }
    let input = inputs[position.input]
    guard case .file(let path) = input else {
      return SingleValueReader(
        options.format == nil ? .jsonOrString : options.format == .lines ? .string : .json)
    }
    format = options.format ?? options.tableFormat(of: input)
    if format == nil {
      format = try .detectJSON(in: text, isNamedNDJSON: InputFormat(fileName: path) == .ndjson)
    }
    switch format {
    case nil: return nil
    case .ndjson: return NDJSONReader()
    case .json: return JSONReader()
    case .lines: return TextLineReader()
    case .csv, .tsv:
      var table = options.table
      if format == .tsv { table.separator = table.separator ?? .tab }
      return TableReader(table, resumedTypes: position.columnTypes)
    }
  }

  private func adoptColumns(of table: TableReader, _ text: InputText) {
    position.columnTypes = table.initialTypes
    var current: [String: Bool] = [:]
    for column in table.columns where column.type != .undecided {
      let isNumeric = column.type != .string
      current[column.name] = isNumeric
      guard previousColumns[column.name] == !isNumeric else { continue }
      warnings.report(
        "\(text.name): column \"\(column.name)\" holds \(isNumeric ? "numbers" : "strings"), "
          + "unlike in the previous file; \(column.textAdvice)")
    }
    previousColumns = current
  }

  private func close(_ text: InputText) -> FilePosition {
    reportReplacedBytes()
    text.consume(text.window.count, lines: 0)
    let end = FilePosition(input: position.input, offset: text.offset, checksum: text.checksum)
    bytesOfEarlierInputs = bytesRead
    (self.text, reader, format) = (nil, nil, nil)
    position = FilePosition(input: position.input + 1, records: position.records)
    return end
  }

  /// Warns about the invalid UTF-8 of the open input. Call it when reading of that input stops.
  func reportReplacedBytes() {
    guard let text, let count = (reader as? TextLineReader)?.invalidLineCount, count > 0 else {
      return
    }
    warnings.report(
      "\(text.name): \(Readable.count(count, "line")) contained invalid UTF-8; the invalid bytes "
        + "were replaced with \u{fffd}. If the file was created on Windows, try --encoding "
        + "windows-1252")
  }
}
