// Compares the field scanner with jansson on seeded random records, and feeds it invalid text.
import NIOCore
import Samples
import Testing
import Wire

@testable import SQL
@testable import SQLCore

@Suite struct ScannerTests {
  /// The names as they appear in JSON. Some are different spellings of the same name.
  static let spellings = [
    "a", "\\u0061", "A", "", "é", "\\u00e9", "a\\\"b", "a\\\\", "0123456789abcdefgh", "🌊",
    "\\ud83c\\udf0a",
  ]
  static let names = ["a", "A", "", "é", "a\"b", "a\\", "0123456789abcdefgh", "🌊", "missing"]

  @Test(arguments: seeds(20)) func findsTheSameValuesAsJansson(seed: UInt64) throws {
    var random = Random(seed: seed)
    var scanner = FieldScanner(names: Self.names)
    defer { scanner.free() }
    var shape: [(name: String, space: String)] = []
    for _ in 0..<400 {
      // Runs of records with the same shape make the scanner learn it.
      if shape.isEmpty || random.oneIn(60) {
        shape = (0..<random.below(8)).map { _ in
          (random.element(of: Self.spellings), random.element(of: ["", "", " ", "\t "]))
        }
      }
      // jansson rejects repeated names and big integers, so it gets each member separately.
      var expected: [String: String] = [:]
      let members = try shape.dropLast(random.oneIn(20) ? 1 : 0).map { usual in
        let name = random.oneIn(40) ? random.element(of: Self.spellings) : usual.name
        let value = random.oneIn(3) ? number(&random) : random.json()
        expected[try #require(JSONValue.parse("\"\(name)\"").asString)] = value
        let (space, extra) = (usual.space, random.oneIn(40) ? " " : "")
        return "\(space)\"\(name)\"\(space):\(space)\(extra)\(value)\(space)"
      }
      Array("{\(members.joined(separator: ","))}".utf8).withUnsafeBytes { record in
        scanner.scan(record)
        for (name, slot) in zip(Self.names, scanner.slots) {
          #expect(slot.value.string == expected[name] ?? "", "\(name) in \(record.string)")
          guard !slot.value.isEmpty else { continue }
          var written = ByteBuffer()
          _ = SQLValue.decoding(json: slot.value) { $0.writeJSON(into: &written) }
          if let parsed = try? JSONValue.parse(slot.value) {
            #expect((try? JSONValue.parse(written)) == parsed, "\(slot.value.string)")
          } else {
            #expect(String(buffer: written) == slot.value.string)
          }
        }
      }
    }
  }

  @Test(arguments: seeds(40)) func staysInsideInvalidText(seed: UInt64) {
    var random = Random(seed: seed)
    var scanner = FieldScanner(names: Self.names)
    defer { scanner.free() }
    let name = random.element(of: Self.spellings)
    for _ in 0..<400 {
      var text = Array(
        "{\"\(name)\":\(random.json()),\"a\":\(random.json())}".utf8)
      for _ in 0..<random.below(4) {
        text[random.below(text.count)] = random.element(of: Array("{}[]\"\\,:u-".utf8) + [0, 0xff])
      }
      text.prefix(1 + random.below(text.count)).withUnsafeBytes { record in
        scanner.scan(record)
        for slot in scanner.slots {
          guard let start = slot.value.baseAddress else { continue }
          let offset = start - record.baseAddress!
          #expect(offset >= 0 && offset + slot.value.count <= record.count)
          SQLValue.decoding(json: slot.value) { _ in }
        }
      }
    }
  }

  @Test(arguments: seeds(10)) func objectWriterEqualsWritingEachValue(seed: UInt64) throws {
    var random = Random(seed: seed)
    let names = ["a", String(repeating: "n", count: random.below(1200) + 1), "é", "d"]
    let sql = "SELECT \(names.map { "1 AS \"\($0)\"" }.joined(separator: ", ")) FROM orders"
    let columns = RowEncoder(try ContinuousStatement(ContinuousDefinition(.query, sql)).compiled)
      .columns
    let writer = ObjectWriter(columns)
    for _ in 0..<300 {
      var (written, expected) = (ByteBuffer(), ByteBuffer())
      for (index, column) in columns.enumerated() {
        var text = [UInt8](repeating: 0x61, count: random.below(random.element(of: [20, 1100])))
        if !text.isEmpty, random.oneIn(2) {
          text[random.below(text.count)] = UInt8(random.below(256))
        }
        let power = (0..<random.below(19)).reduce(Int64(1)) { power, _ in 10 * power }
        let integers = [
          .min, .max, power, power - 1, -power, Int64(truncatingIfNeeded: random.anySize()),
        ]
        let others: [SQLValue] =
          [.null, .real(0.5), .boolean(true)] + integers.map(SQLValue.integer)
        text.withUnsafeBytes { text in
          let value = random.oneIn(2) ? .text(text) : random.element(of: others)
          expected.writeBytes([UInt8(ascii: index == 0 ? "{" : ",")] + column.label)
          let loss = writer.write(value, column: index, into: &written)
          let expectedLoss = value.writeJSON(into: &expected)
          #expect(loss == expectedLoss)
        }
      }
      writer.finish(into: &written)
      try #require(String(buffer: written) == String(buffer: expected) + "}")
    }
  }

  @Test func skipsDeepNestingWithoutRecursion() {
    var scanner = FieldScanner(names: ["a"])
    defer { scanner.free() }
    let deep = String(repeating: "[", count: 100_000) + String(repeating: "]", count: 100_000)
    Array("{\"x\":\(deep),\"a\":1}".utf8).withUnsafeBytes {
      scanner.scan($0)
      #expect(scanner.slots[0].value.string == "1")
    }
  }

  private func number(_ random: inout Random) -> String {
    let whole = random.oneIn(9) ? UInt64(Int64.max) - 1 + UInt64(random.below(4)) : random.anySize()
    return (random.oneIn(2) ? "-" : "") + "\(whole)"
      + (random.oneIn(2) ? ".\(random.anySize())" : "")
      + (random.oneIn(5) ? random.element(of: ["e", "E+", "e-"]) + "\(random.below(330))" : "")
  }
}
