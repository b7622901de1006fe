// `millrace streams columns`: proposes the columns of a stream from its records.
import ArgumentParser
import Wire

struct StreamsColumns: ClientCommand {
  static let configuration = CommandConfiguration(
    commandName: "columns", abstract: "Propose a stream's columns from its records.",
    discussion: """
        millrace streams columns orders > columns.json
        millrace streams change orders --columns @columns.json

      Each field gets the first type that fits all of its values. It is required if every record \
      has it. Add "key":true to the columns that identify a row.

      \(ExitCodes.help)
      """)

  @Argument(help: "Stream name.") var name: String
  @Option(help: ArgumentHelp("Examine this many of the newest records.", valueName: "N"))
  var limit = 100_000
  @OptionGroup var response: ResponseOptions

  func execute() throws(CommandError) {
    guard limit > 0 else { throw CommandError("--limit must be positive", code: ExitCodes.usage) }
    let sql =
      "SELECT _value FROM \((name + HistoryName.suffix).sqlQuoted) WHERE _value IS NOT NULL "
      + "ORDER BY _time DESC LIMIT \(limit)"
    var request = ClientRequest(
      "POST", ClientRequest.path("sql"), json: ["sql": .string(sql)], isIdempotent: true)
    request.query = [("format", "ndjson")]
    var proposal = Proposal()
    let body = try response.client().send(request).body
    for line in body.split(separator: UInt8(ascii: "\n")) {
      let isRow = line.withUnsafeBytes { bytes in
        var row = JSONMembers(object: bytes)
        guard let member = row?.next(), member.rawName.elementsEqual("_value".utf8) else {
          return false
        }
        proposal.add(member.value)
        return true
      }
      guard isRow else {
        throw CommandError("the records cannot be read: \(String(decoding: line, as: UTF8.self))")
      }
    }
    guard !proposal.names.isEmpty else {
      throw CommandError("the stream \"\(name)\" has no JSON objects with fields yet")
    }
    proposal.warnings.forEach(Messages.warning)
    Terminal.output.write(json: Array(proposal.columns.text().utf8))
  }
}

private struct Proposal {
  private struct Field {
    /// The types that fit all values so far, the narrowest first.
    var types: [FieldType] = [
      .boolean, .bigint, .numeric, .timestamptz, .timestamp, .date, .uuid, .text,
    ]
    var count = 0
    /// A value of each JSON type, by its first byte. All numbers have that of 0, and false that of true.
    var examples: [UInt8: String] = [:]
  }

  private(set) var names: [String] = []
  private var fields: [String: Field] = [:]
  private var (objectCount, otherCount) = (0, 0)

  mutating func add(_ record: UnsafeRawBufferPointer) {
    guard var members = JSONMembers(object: record) else { return otherCount += 1 }
    objectCount += 1
    while let member = members.next() {
      let (name, value) = (member.withName { String(decoding: $0, as: UTF8.self) }, member.value)
      guard !name.hasPrefix(DeclaredColumn.changeFieldPrefix) else { continue }
      if fields[name] == nil { (fields[name], names) = (Field(), names + [name]) }
      guard value[0] != UInt8(ascii: "n") else { continue }
      fields[name]?.count += 1
      fields[name]?.types.removeAll { !$0.accepts(value) }
      let kind =
        FieldType.numeric.accepts(value)
        ? UInt8(ascii: "0") : FieldType.boolean.accepts(value) ? UInt8(ascii: "t") : value[0]
      guard fields[name]?.examples[kind] == nil else { continue }
      fields[name]?.examples[kind] = String(decoding: value.prefix(40), as: UTF8.self)
    }
  }

  var columns: JSONValue {
    let all = names.map { name in
      let field = fields[name] ?? Field()
      let type = JSONValue.string((field.count > 0 ? field.types.first ?? .json : .json).name)
      return (name, field.count >= objectCount ? ["type": type, "required": true] : type)
    }
    return .object(JSONObject(all))
  }

  var warnings: [String] {
    let mixed = names.compactMap { name -> String? in
      guard let examples = fields[name]?.examples.values.sorted(), examples.count > 1 else {
        return nil
      }
      return "the field \(name) has values of different types, such as "
        + "\(examples.joined(separator: " and ")), so only json fits them"
    }
    return mixed + (otherCount > 0 ? ["\(otherCount) records are not JSON objects"] : [])
  }
}
