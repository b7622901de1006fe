// Tests the evaluation of `where`, `select` and pinned conditions.
import Testing
import Wire

@testable import SQL

@Suite struct FilterTests {
  let records = [
    #"{"user":"a","n":1,"ok":true}"#, #"{"user":"b","n":-9223372036854775808,"secret":"x"}"#,
    #"{"user":"a","n":-9223372036854775808}"#, "7", #"{"user":"a","n":30,"ok":false}"#,
  ]

  @Test func selectsAndProjectsARange() throws {
    let filter = try CompiledFilter(where: "n > 0 -- positive", select: "n * 2 AS n, ok, _shard")
    for _ in 0..<2 {
      let result = try filter.evaluate(records)
      #expect(result.offsets == [0, 4] && result.end == Offset(5) && result.fields.warnings == [])
      #expect(
        result.values == [#"{"n":2,"ok":true,"_shard":2}"#, #"{"n":60,"ok":false,"_shard":2}"#])
    }
    #expect(try filter.evaluate(records, from: 1).offsets == [4])
  }

  @Test func aNamedColumnReplacesTheMemberOfStar() throws {
    let result = try CompiledFilter(select: "*, upper(user) AS user").evaluate([records[0]])
    #expect(result.values == [#"{"n":1,"ok":true,"user":"A"}"#])
  }

  @Test func anAliasInSelectIsNotVisibleInWhere() throws {
    #expect(try CompiledFilter(where: "n = 1", select: "5 AS n").evaluate(records).offsets == [0])
  }

  @Test(arguments: [
    "_offset IN (4, 0)", "(_offset, n) IN ((4, 30), (0, 1))", "_offset = 4 OR _offset = 0",
  ])
  func matchesAreInOffsetOrder(condition: String) throws {
    #expect(try CompiledFilter(where: condition).evaluate(records).offsets == [0, 4])
  }

  @Test func aRecordThatRaisesAnErrorDoesNotAffectTheOthers() throws {
    let condition = try CompiledFilter(where: "abs(n) > 0").evaluate(records)
    #expect(condition.offsets == [0, 4] && condition.failedOffsets == [1, 2])
    #expect(condition.failures[0].message == "Integer overflow.")
    let projection = try CompiledFilter(select: "abs(n) * 1e307 AS x").evaluate(records)
    #expect(
      projection.values == [#"{"x":1e+307}"#, #"{"x":null}"#]
        && projection.failedOffsets == [1, 2, 4])
    let constant = try CompiledFilter(where: "json('{')").evaluate(records)
    #expect(constant.failedOffsets == [0, 1, 2, 3, 4])
  }

  @Test func aPinnedConditionHidesRecordsFromErrorsAndWarnings() throws {
    let filter = try CompiledFilter(
      pinned: "user = 'a'", where: "abs(n) > 0 AND secrt IS NULL OR secret")
    let result = try filter.evaluate(records)
    #expect(result.offsets == [0, 4] && result.failedOffsets == [2] && result.fields.records == 3)
    #expect(result.fields.fields.keys.sorted() == ["n", "secret", "secrt"])
    #expect(
      result.fields.fields["secret"]?.occurred == false
        && result.fields.fields["secrt"]?.similarName == nil)
    let failing = try CompiledFilter(pinned: "abs(n) > 0").evaluate(records)
    #expect(failing.offsets == [0, 4] && failing.failures.isEmpty)
  }

  @Test func stopsEarlyAtTheOutputLimit() throws {
    let result = try CompiledFilter(where: "user = 'a'", select: "user").evaluate(
      records, outputBytesMax: 20)
    #expect(result.offsets == [0, 2] && result.end == Offset(4))
  }

  @Test func onlyTheSlowRecordFailsAtTheTimeLimit() throws {
    let slow = "\"" + String(repeating: "a", count: 2_000_000) + "\""
    let records = ["\"b\"", slow, "\"b\""]
    let filter = try CompiledFilter(where: "_value REGEXP '(a?){900}b'")
    let first = try filter.evaluate(records, timeLimit: .milliseconds(50))
    #expect(first.offsets == [0] && first.failures.isEmpty && first.end == Offset(1))
    let second = try filter.evaluate(records, from: 1, timeLimit: .milliseconds(50))
    #expect(second.failedOffsets == [1] && second.end == Offset(2))
    #expect(second.failures[0].message.contains("50ms"))
  }

  @Test func aRecordCannotMakeAFilterReadTheClock() throws {
    for select in ["date(t) a", "ms(t) a"] {
      let result = try CompiledFilter(select: select).evaluate([#"{"t":"now"}"#])
      #expect(result.values.isEmpty && result.failedOffsets == [0])
    }
  }

  @Test(arguments: [
    ("0) OR (1", 1, "never opened"), ("(1", 0, "not closed"), ("1 /*", 2, "comment"),
    ("1; SELECT 1", 1, "semicolon"), ("n IN (SELECT 1)", 6, "subquery"),
    ("n IN _record", 5, "list"),
    ("count(*) > 1", 0, "one record"), ("max(n) > 1", 0, "one record"), ("n = :x", 4, "parameters"),
    ("random() > 0", 0, "random"), ("date('NOW') > t", 0, "clock"), ("t < unixepoch()", 4, "clock"),
    ("current_date", 0, "clock"), ("country = \"DE\"", 10, "'DE'"), ("'é' >", 5, "incomplete"),
    ("n > 1 && ok", 7, "AND"), ("uper(user)", 0, "upper()"), (" ", 0, "empty"),
    ("1 ORDER BY 1", 2, "Syntax error"), ("WHERE n", 0, "Omit"), ("a.b = 1", 0, "a->>'$.b'"),
    ("n\0", 1, "NUL"),
  ])
  func rejectsACondition(text: String, position: Int, message: String) throws {
    let error = try #require(#expect(throws: SQLError.self) { try CompiledFilter(where: text) })
    #expect(error.kind == .invalid && error.clause == .condition)
    #expect(error.position == position && error.message.contains(message), "\(error)")
  }

  @Test(arguments: [
    "n FROM orders", "DISTINCT n", "n UNION SELECT 1", "n,", "n WHERE 1", "n LIMIT 1", "sum(n)",
    "row_number() OVER ()", "n IS DISTINCT", String(repeating: "n,", count: 2048) + "n",
  ])
  func rejectsAProjection(text: String) {
    let error = #expect(throws: SQLError.self) { try CompiledFilter(select: text) }
    #expect(error?.kind == .invalid && error?.clause == .projection)
  }

  @Test(arguments: [
    "max(n, 1) > 0", "n IS NOT DISTINCT FROM 1", "\"user\" = \"user\"", "user = `user`",
    "user <> ');--'", "key IS NULL", "n <= \"limit\" OR 1", "user NOT LIKE 'b' ESCAPE '!'",
  ])
  func acceptsACondition(text: String) throws {
    #expect(try CompiledFilter(where: text).evaluate(records).offsets.first == 0)
  }
}
