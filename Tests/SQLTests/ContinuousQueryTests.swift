// Per-record queries: their output, their errors, and the statements that they reject.
import Samples
import Testing
import Wire

@testable import SQL

@Suite struct ContinuousQueryTests {
  @Test func outputKeepsTheSourceKeyUnlessKeyNamesAColumn() throws {
    let records = [
      Sample(#"{"u":"a\nb","v":[1,2]}"#, key: "k"), Sample(#"{"u":7,"v":[3]}"#), Sample("{}"),
    ]
    let query = try ContinuousHarness(.query, "SELECT value AS v FROM s, json_each(s.v)")
    #expect(try query.send(records) == #"k={"v":1} k={"v":2} {"v":3}"#)
    #expect(query.engine.opening.plan.isStateless && query.journal.joined().isEmpty)

    var definition = ContinuousDefinition(.query, "SELECT * FROM s")
    definition.key = "u"
    let rekeyed = try ContinuousHarness(definition)
    #expect(try rekeyed.send(records) == "a\nb" + #"={"u":"a\nb","v":[1,2]} 7={"u":7,"v":[3]} {}"#)
    definition.sql = "SELECT v FROM s"
    #expect(definition.rejection.contains("not a result column"))
  }

  @Test func aRecordThatFailsIsRejectedWithoutAnyOfItsRows() throws {
    let query = try ContinuousHarness(
      .query, "SELECT abs(value) AS v, printf('%*s', s.pad, '') AS p FROM s, json_each(s.v)")
    let output = try query.send(
      #"{"v":[1]}"#, #"{"v":[2,-9223372036854775808]}"#, #"{"v":[3],"pad":2000000}"#, #"{"v":[4]}"#)
    #expect(output == #"{"v":1,"p":""} {"v":4,"p":""}"#)
    #expect(query.rejected.map(\.offset.rawValue) == [1, 2])
    #expect(query.rejected.last?.message.contains("The limit for a record is 1048576") == true)
  }

  @Test func largeOutputIsSpreadOverSteps() throws {
    let query = try ContinuousHarness(.query, "SELECT _offset, printf('%*s', 900000, '') FROM s")
    try query.send(Array(repeating: Sample("{}"), count: 6))
    #expect(query.journal.count >= 2 && query.rejected.isEmpty)
  }

  @Test func anEndlessRecordFailsTheStepUntilItIsSkipped() throws {
    let query = try ContinuousHarness(
      .query,
      "SELECT (WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i FROM r) "
        + "SELECT max(i) FROM r) FROM s"
    )
    query.timeLimit = .milliseconds(20)
    #expect(throws: SQLError.self) { try query.send("{}") }
    try query.reopen()
    query.skips = true
    #expect(try query.send("{}") == "" && query.rejected.count == 1)
  }

  @Test func aLatestTableRejectsRecordsWithoutAKeyAndWarnsOfFullScans() throws {
    let query = try ContinuousHarness(
      .query, "SELECT s.id FROM s WHERE s.id IN (SELECT t.id FROM t)", latest: ["t"])
    try query.send([Sample(#"{"id":1}"#, key: "a"), Sample(#"{"id":2}"#)], input: 1)
    #expect(query.rejected.map(\.input) == [1])
    #expect(try query.send(#"{"id":1}"#, #"{"id":2}"#) == #"{"id":1}"#)
    #expect(query.last.fields.warnings.contains { $0.hasPrefix("The whole table t") })

    let join = try ContinuousHarness(
      .query, "SELECT t.* FROM t JOIN s ON t.id = s.id", latest: ["t"])
    try join.send([Sample(#"{"id":1,"on":true}"#, key: "a")], input: 1)
    #expect(try join.send(#"{"id":1}"#) == #"{"id":1,"on":true}"#)
    #expect(join.last.fields.warnings.isEmpty)
  }

  @Test(arguments: [
    ("SELECT count(*) FROM s", "Create a view"),
    ("SELECT * FROM (SELECT a FROM s GROUP BY a)", "GROUP BY across"),
    ("WITH c AS (SELECT a FROM s), d(a) AS (SELECT a FROM c) SELECT max(a) FROM d", "max()"),
    ("SELECT lag(a) OVER (ORDER BY _time) FROM s", "lag()"),
    ("SELECT DISTINCT a FROM s", "DISTINCT"),
    ("SELECT a FROM s ORDER BY a", "ORDER BY and LIMIT"),
    ("SELECT a FROM (SELECT a FROM s) LIMIT 3", "ORDER BY and LIMIT"),
    ("SELECT a FROM s UNION SELECT b FROM s", "UNION ALL"),
    ("SELECT a FROM s WHERE a > (SELECT avg(a) FROM s)", "one record of the source"),
    ("SELECT x.a FROM s x JOIN s y ON x.a = y.b", "one record of the source"),
    ("WITH c AS (SELECT a FROM s) SELECT x.a FROM c x, (SELECT a FROM c) y", "one record of the"),
    ("SELECT s.a FROM (SELECT 1) LEFT JOIN s", "Put s first"),
    ("SELECT s.a FROM s FULL OUTER JOIN (SELECT 1)", "Put s first"),
    ("SELECT s.a FROM s JOIN t ON s.a = t.a", #"{"t":{"latest":true}}"#),
    ("SELECT 1", "no source"),
    ("SELECT random() FROM s", "random()"),
    ("SELECT a FROM s WHERE _time > ms('now')", "clock"),
    ("SELECT :a FROM s", "has no value"),
    (
      "SELECT (SELECT sum(value) FROM json_each(s.a) ORDER BY 1 LIMIT 1), max(a, b) FROM s",
      "accepted"
    ),
    ("SELECT a FROM s WHERE a IS DISTINCT FROM b UNION ALL SELECT b FROM s;", "accepted"),
  ])
  func validation(sql: String, expected: String) {
    let message = ContinuousDefinition(.query, sql).rejection
    #expect(message.contains(expected), "\(message)")
  }

  @Test func validationChoosesTheKindAndListsTheInputs() throws {
    let sql = "SELECT u.name, count(*) FROM users u JOIN \"a.b\" o ON o.u = u._key GROUP BY u.name"
    let plan = try ContinuousEngine.validate(ContinuousDefinition(nil, sql, latest: ["users"]))
    #expect(plan.kind == .view && plan.columns == ["name", "count(*)"] && !plan.isStateless)
    #expect(plan.inputs.map(\.stream) == ["a.b", "users"])
    #expect(
      try ContinuousEngine.validate(ContinuousDefinition(nil, "SELECT a FROM s")).kind == .query)
    #expect(ContinuousDefinition(nil, sql, latest: ["u"]).rejection.contains("not its alias"))
  }
}
