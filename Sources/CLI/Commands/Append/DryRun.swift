// `millrace append --dry-run`: parses the inputs and shows how they are read, without contacting a server.
import Glibc
import NIOCore

struct DryRun {
  private static let shownRecordsMax = 5

  let source: InputSource

  /// Reads all inputs to their end, so that it reports the same warnings and input errors as an append.
  func run() throws(CommandError) {
    var record = ByteBuffer()
    var recordsOfInput = 0
    while true {
      record.clear()
      switch try source.next(into: &record) {
      case .record:
        if recordsOfInput == 0 { describeInput() }
        recordsOfInput += 1
        guard recordsOfInput <= Self.shownRecordsMax else { continue }
        // The last byte separates the record from the next one in a request.
        let text = String(decoding: record.readableBytesView.dropLast(), as: UTF8.self)
        show("    \(text.prefix(1000))\(text.count > 1000 ? "…" : "")")
      case .inputEnded(let end):
        if recordsOfInput == 0 { show("\(source.inputs[end.input].name): no records") }
        recordsOfInput = 0
      case .wouldBlock:
        var request = pollfd(
          fd: source.text?.source?.descriptor ?? -1, events: Int16(POLLIN), revents: 0)
        poll(&request, 1, 250)
      case .finished:
        return show(
          "Dry run: \(Readable.count(source.position.records, "record")) would be appended")
      }
    }
  }

  private func describeInput() {
    show(source.inputs[source.position.input].name)
    if let format = source.format { show("  format: \(format.rawValue)") }
    if let encoding = source.text?.encoding { show("  encoding: \(encoding.rawValue)") }
    if let table = source.table {
      show("  delimiter: \(TableLayout.argument(for: table.separator))")
      show("  header: \(table.headerLine.map { "line \($0)" } ?? "from --header")")
      show("  columns:")
      for column in table.columns where !column.isUnnamed || column.type != .undecided {
        let type =
          column.type == .undecided ? "empty" : column.type == .string ? "string" : "number"
        show("    \(column.name): \(type)")
      }
    }
    show("  first records:")
  }

  private func show(_ line: String) {
    Terminal.output.write(Terminal.output.escaped(line, keepingLineBreaks: false) + "\n")
  }
}
