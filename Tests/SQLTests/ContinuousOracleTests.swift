// Compares views and per-record queries with the same statements over ordinary tables in plain SQLite.
import CSQLite
import NIOCore
import Samples
import Testing
import Wire

@testable import SQL
@testable import SQLCore

@Suite struct ContinuousOracleTests {
  @Test(arguments: seeds(200))
  func viewsEqualTheirStatementOverAllRecords(seed: UInt64) throws {
    var random = Random(seed: seed)
    let sql = random.viewStatement()
    let hasJoin = sql.contains("users")
    let view = try ContinuousHarness(lenient: .view, sql, latest: hasJoin ? ["users"] : [])
    let model = try PlainTables()
    if hasJoin { try view.send(model.addUsers(count: 12, &random), input: 1) }
    var (replayStart, sweepStart) = (0, 0)
    var sweepPosition: ByteBuffer?
    for _ in 0..<8 {
      if sweepPosition == nil { sweepStart = view.journal.count }
      try view.send(
        model.addOrders(count: random.element(of: [0, 1, 3, 20]), &random),
        sweep: .init(position: sweepPosition, bytesMax: random.element(of: [1, 300, 5000])))
      if case .continues(let position) = view.last.sweep {
        sweepPosition = position
      } else {
        (sweepPosition, replayStart) = (nil, sweepStart)
      }
      if random.oneIn(5) { try view.rebuild(from: replayStart) }
      let (rows, expected) = (try view.rows(), try model.rows(of: sql))
      try #require(
        rows.values.map(PlainTables.normalize).sorted() == expected,
        "\(sql)")
      #expect(rows == view.folded && rows.count == view.last.size.rows, "\(sql)")
    }
    #expect(view.rejected.isEmpty, "\(sql)")
  }

  /// A row is too large if its group's last `n` is a multiple of 50, so some records are undone and rejected.
  @Test(arguments: seeds(30))
  func distinctAggregatesAreRightAlsoAfterTheirMigration(seed: UInt64) throws {
    var random = Random(seed: seed)
    let arguments = ["x", "n * 7 % 190", "printf('%.*c', n % 150, 'v')"]
    let calls = (0...random.below(20)).map { _ in
      let function = random.element(of: ["count", "count", "count", "sum", "avg"])
      let filter = random.element(of: ["", "y > 0", "n % 3 = 0", "n % 5 = 1", "b IS NULL", "a < 2"])
      let argument = arguments[random.below(1 + Int(seed % 3))]
      return "\(function)(DISTINCT \(argument))"
        + (filter.isEmpty ? "" : " FILTER (WHERE \(filter))")
    }
    let sql = """
      SELECT n % 2, max(x), \(calls.enumerated().map { "\($1) AS c\($0)" }.joined(separator: ", ")),
        CASE WHEN max(n) % 50 = 0 THEN printf('%.*c', 1100000, 'v') END
      FROM orders GROUP BY n % 2
      """
    let (view, model) = (try ContinuousHarness(.view, sql), try PlainTables())
    // Each aggregate of the earlier form has its own values, as it has now if its argument is spelled differently.
    let separate = calls.enumerated().reduce(sql) { sql, call in
      let zeros = String(repeating: "0", count: calls.firstIndex(of: call.element)! + 1)
      let own = call.element.replacing(#/DISTINCT (.*?)\)( FILTER|$)/#) {
        "DISTINCT coalesce(\($0.1), nullif(\(zeros), 0)))\($0.2)"
      }
      return sql.replacing(
        "\(call.element) AS c\(call.offset),", with: "\(own) AS c\(call.offset),")
    }
    let migratedRound = random.below(6)
    view.definition.sharesDistinctValues = migratedRound == 0
    for round in 0..<8 {
      view.definition.sql = round < migratedRound ? separate : sql
      try view.rebuild()
      let records = try model.addOrders(count: random.element(of: [1, 20, 120]), &random)
      let rejectedBefore = view.rejected.count
      try view.send(records)
      let rejected = view.rejected[rejectedBefore...].map(\.offset)
      for offset in rejected {
        try model.database.execute("DELETE FROM orders WHERE n = \(offset.rawValue + 1)")
      }
      let expected = try model.rows(of: sql)
      try #require(view.folded.values.map(PlainTables.normalize).sorted() == expected, "\(sql)")
    }
  }

  /// Such a statement continues one run of SQLite for several records. Its last column fails for some of them.
  @Test(arguments: seeds(40))
  func queriesOverOneStreamTreatEachRecordSeparately(seed: UInt64) throws {
    var random = Random(seed: seed)
    let condition = random.element(of: ["1", "0", "x > 0", "a IN (1, 2.5, 'a', '')", "n % 4 <> 1"])
    let failure = "CASE WHEN n % 7 = 0 THEN abs(-9223372036854775807 - (n > 0)) END"
    let sql = "SELECT n, a, x * 2, coalesce(b, y), \(failure) FROM orders WHERE \(condition)"
    let (query, model) = (try ContinuousHarness(lenient: .query, sql), try PlainTables())
    for _ in 0..<4 {
      try model.database.execute("DELETE FROM orders")
      let rejectedBefore = query.rejected.count
      let output = try query.send(model.addOrders(count: random.below(40), &random))
      let failing = try model.rows(of: "SELECT n - 1 FROM orders WHERE n % 7 = 0 AND \(condition)")
      #expect(
        query.rejected[rejectedBefore...].map { "\($0.offset.rawValue).0" }.sorted() == failing)
      let rows = output.split(separator: "}").map {
        PlainTables.normalize(String($0.drop { $0 != "{" }) + "}")
      }
      let expected = try model.rows(of: sql + " AND n % 7 <> 0")
      #expect(rows.sorted() == expected, "\(sql)")
    }
  }

  @Test(arguments: seeds(100))
  func queriesSeeTheLatestTableAsItWasForEachBatch(seed: UInt64) throws {
    var random = Random(seed: seed)
    let condition = random.joinCondition()
    let sql = random.element(of: [
      "SELECT o.n, u.name FROM orders o JOIN users u ON \(condition)",
      "SELECT o.n, u.name, u._key FROM orders o LEFT JOIN users u ON \(condition) WHERE o.x > 0",
      "SELECT o.n FROM orders o WHERE NOT EXISTS (SELECT 1 FROM users u WHERE \(condition))",
      "SELECT o.n, (SELECT count(*) FROM users u WHERE \(condition)) AS c FROM orders o",
      "SELECT o.n, v.name FROM users v, users u, orders o WHERE \(condition) AND v.id = u.name",
      "SELECT n FROM orders WHERE a IN (SELECT id FROM users) UNION ALL SELECT b FROM orders",
    ])
    let query = try ContinuousHarness(lenient: .query, sql, latest: ["users"])
    let model = try PlainTables()
    for _ in 0..<6 {
      try query.send(model.addUsers(count: random.below(10), &random), input: 1)
      #expect(query.last.size.rows == (try model.rows(of: "SELECT 1 FROM users").count))
      if random.oneIn(4) { try query.rebuild() }
      try model.database.execute("DELETE FROM orders")
      try query.send(model.addOrders(count: random.below(15), &random))
      let rows = query.last.output.map { PlainTables.normalize(String(buffer: $0.value)) }
      let expected = try model.rows(of: sql)
      try #require(rows.sorted() == expected, "\(sql)")
    }
  }
}

extension ContinuousHarness {
  /// Runs the statement as one from a format 1 store. Only such a statement mixes text and numbers as SQLite does.
  fileprivate convenience init(
    lenient kind: ContinuousDefinition.Kind, _ sql: String, latest: [String] = []
  ) throws {
    var definition = ContinuousDefinition(kind, sql, latest: latest)
    definition.bound = BoundStatement(sql: sql, isExact: false)
    try self.init(definition)
  }
}

/// The tables `orders` and `users`, whose columns convert no value.
private final class PlainTables {
  let database: HelperDatabase
  private let functionOwner: SQLConnection
  private var orderCount = 0

  /// Sums of these are exact in any order. Each is valid JSON, and valid SQL with single quotes.
  private static let values = [
    "0", "1", "1.0", "2", "-3", "2.5", "true", "false", "null", #""1""#, #""01""#, #""2.5""#,
    #""a""#,
    #""A""#, #""""#, #""null""#, #""[1,2]""#,
  ]

  init() throws {
    functionOwner = try SQLConnection(isDeterministic: true)
    database = try HelperDatabase(isInMemory: true, owner: functionOwner)
    try database.execute(
      "CREATE TABLE orders(_key TEXT, n, a, b, x, y); CREATE TABLE users(_key TEXT, id, name)"
    )
    let handle = sqlite3_db_handle(try database.statement("SELECT 1"))
    // SQLite lacks first, last, min_by and max_by, so they are those of ad-hoc statements.
    for function in AggregateFunctions.all.prefix(4) {
      sqlite3_create_function(
        handle, function.name, function.arities[0], SQLITE_UTF8, functionOwner.pointer, nil,
        function.step, function.finalize)
    }
  }

  func addOrders(count: Int, _ random: inout Random) throws -> [Sample] {
    try (0..<count).map { _ in
      orderCount += 1
      let key = random.element(of: [nil, "1", "2", "a", "null"])
      let fields =
        [("n", "\(orderCount)")]
        + ["a", "b", "x", "y"].map { ($0, random.element(of: Self.values)) }
      return try insert(into: "orders", key: key, fields: fields, &random)
    }
  }

  func addUsers(count: Int, _ random: inout Random) throws -> [Sample] {
    try (0..<count).map { _ in
      let key = random.element(of: ["1", "01", "2", "2.5", "a", "A", "null"])
      try database.execute("DELETE FROM users WHERE _key = '\(key)'")
      if random.oneIn(5) { return Sample("null", key: key) }
      let fields = ["id", "name"].map { ($0, random.element(of: Self.values)) }
      return try insert(into: "users", key: key, fields: fields, &random)
    }
  }

  func rows(of sql: String) throws -> [String] {
    let statement = try database.statement(sql)
    var rows: [String] = []
    while try database.step(statement) {
      rows.append(
        (0..<sqlite3_column_count(statement))
          .map { Self.describe(SQLValue(sqlite3_column_value(statement, $0))) }.joined(
            separator: "|"))
    }
    return rows.sorted()
  }

  /// Converts a JSON object to the form of `rows`.
  static func normalize(_ row: String) -> String {
    Array(row.utf8).withUnsafeBytes { bytes in
      var members = JSONMembers(object: bytes)
      var values: [String] = []
      while let member = members?.next() {
        values.append(SQLValue.decoding(json: member.value, describe))
      }
      return values.joined(separator: "|")
    }
  }

  /// Equal numbers look the same, because a group can show any one of them.
  private static func describe(_ value: SQLValue) -> String {
    if case .text(let text) = value { return "'\(text.string)'" }
    return value.number.map { "\($0 + 0)" } ?? "NULL"
  }

  private func insert(
    into table: String, key: String?, fields: [(String, String)], _ random: inout Random
  ) throws -> Sample {
    let literals = [key.map { "'\($0)'" } ?? "NULL"] + fields.map { $1.replacing("\"", with: "'") }
    try database.execute(
      "INSERT INTO \(table) VALUES (\(literals.joined(separator: ", ")))"
    )
    let members = fields.filter { $1 != "null" || random.oneIn(2) }.map { "\"\($0)\":\($1)" }
    return Sample("{" + members.joined(separator: ",") + "}", key: key)
  }
}

extension Random {
  fileprivate mutating func joinCondition() -> String {
    element(of: [
      "u.id = o.a", "u._key = o._key", "u._key = o.a", "u._key = +o.a", "u.id = CAST(o.a AS REAL)",
      "u._key = CAST(o.a AS INTEGER)", "u.id = o.a AND u.name = o.b", "u.id > o.a",
      "u.id = o.a COLLATE NOCASE", "u.id IS o.a", "(u.id = o.a OR u.id = o.b)",
    ])
  }

  fileprivate mutating func viewStatement() -> String {
    let hasJoin = oneIn(4)
    var choices = [
      "o.a", "o.b", "o._key", "o.n % 3", "o.a IS NULL", "coalesce(o.a, o.b)", "CAST(o.a AS TEXT)",
      "CAST(o.b AS INTEGER)", "CASE WHEN o.x > 1 THEN 'high' ELSE 'low' END", "o.a + o.b", "'all'",
    ]
    if hasJoin { choices.append("u.name") }
    let terms = (0..<below(3)).map { _ in element(of: choices) }
    var results = terms.enumerated().map { "\($1) AS g\($0)" }
    for term in terms where oneIn(3) {
      results.append(element(of: ["(\(term)) = '1'", "(\(term)) * 2 + count(*)", "(\(term)) < 2"]))
    }
    // A comparison that converts a term to text would show whether a group has chosen 1 or 1.0.
    if terms.count == 2, !terms.contains("coalesce(o.a, o.b)"), !terms.contains("o.a + o.b") {
      results.append("(\(terms[0])) = (\(terms[1]))")
    }
    results += (0...below(3)).map { "\(aggregate()) \(oneIn(2) ? "AS " : "")v\($0)" }
    var sql = "SELECT \(results.joined(separator: ", ")) FROM orders o"
    if hasJoin { sql += " \(element(of: ["", "LEFT"])) JOIN users u ON u._key = o._key" }
    if oneIn(3) {
      sql +=
        " WHERE " + element(of: ["o.x > 0", "o.y IS NOT NULL", terms.isEmpty ? "0" : "g0 <> 1"])
    }
    if !terms.isEmpty {
      let references = terms.enumerated().map { element(of: [$1, "g\($0)", "\($0 + 1)"]) }
      sql += " GROUP BY " + references.joined(separator: ", ")
    }
    if oneIn(2) {
      sql += " HAVING " + element(of: ["v0 > 1", "count(*) % 2 = 0", "\(aggregate()) < 3"])
      if !terms.isEmpty, oneIn(2) { sql += " OR g0 = 1" }
    }
    return hasJoin || oneIn(2) ? sql : sql.replacing("(o.", with: "(")
  }

  private mutating func aggregate() -> String {
    let argument = element(of: ["o.x", "o.y", "o.n", "o.x * 2 - o.y"])
    let call = element(of: [
      "count(*)", "count(\(argument))", "count(DISTINCT \(argument))", "sum(\(argument))",
      "sum(DISTINCT \(argument))", "total(\(argument))", "avg(\(argument))", "min(\(argument))",
      "max(\(argument))", "first(\(argument))", "last(\(argument))", "min_by(o.b, \(argument))",
      "max_by(o.b, \(argument))",
    ])
    let filtered = oneIn(4) ? call + " FILTER (WHERE o.y <> 1)" : call
    return oneIn(5) ? "coalesce(\(filtered), 0) + max(o.n) / 2" : filtered
  }
}
