// Views: their keys, changes, rejections, expiry and state files, and the statements that they reject.
import Glibc
import NIOCore
import Samples
import Testing
import Wire

@testable import SQL

@Suite struct ViewTests {
  private static let spend = "SELECT u, sum(v) AS total FROM s GROUP BY u"

  @Test func keysAreEqualExactlyIfSQLGroupsTheValues() throws {
    let values = [
      "1", "1.0", "true", #""1""#, #""a""#, #""\"a\"""#, #""""#, "null", #""null""#, "[1]",
      #""[1]""#,
      "-0.0", "1.5", "12345678901234567890", #""12345678901234567890""#, #""x'00'""#,
    ]
    let view = try ContinuousHarness(.view, "SELECT count(*) AS n FROM s GROUP BY u")
    try view.send(values.map { Sample(#"{"u":\#($0)}"#) })
    #expect(
      Set(view.folded.keys) == [
        "1", #""1""#, "a", #""\"a\"""#, #""""#, "null", #""null""#, "[1]", #""[1]""#, "0", "1.5",
        "12345678901234567890", #""12345678901234567890""#, #""x'00'""#,
      ])
    #expect(view.folded["1"] == #"{"n":3}"#)
    let pairs = try ContinuousHarness(.view, "SELECT paid, u FROM s GROUP BY paid, s.u")
    #expect(try pairs.send(#"{"paid":true,"u":"a"}"#) == #"[1,"a"]={"paid":true,"u":"a"}"#)
  }

  @Test func aViewWithoutGroupByHasItsRowBeforeAnyRecord() throws {
    let view = try ContinuousHarness(.view, "SELECT count(*) AS n, sum(v) AS total FROM s")
    #expect(try view.send([]) == #"[]={"n":0,"total":null}"#)
    #expect(try view.send([]) == "" && view.last.changes.isEmpty)
    #expect(try view.send(#"{"v":2}"#, #"{"v":0.5}"#) == #"[]={"n":2,"total":2.5}"#)
  }

  @Test func changesAreEmittedOnlyWhenARowChanges() throws {
    let view = try ContinuousHarness(.view, Self.spend + " HAVING total > 5")
    #expect(try view.send(#"{"u":"a","v":5}"#) == "")
    #expect(try view.send(#"{"u":"a","v":1}"#, #"{"u":"a","v":1}"#) == #"a={"u":"a","total":7}"#)
    #expect(try view.send(#"{"u":"a","v":0}"#) == "")
    #expect(try view.send(#"{"u":"a","v":-2}"#) == "a=null")
    #expect(try view.engine.rows(RowsRequest(.key(ByteBuffer(string: "a")))).rows.isEmpty)
  }

  @Test func aRecordThatFailsChangesNothingUnlessOnlyItsRowFails() throws {
    let view = try ContinuousHarness(
      .view,
      """
      SELECT j.key AS k, count(DISTINCT _offset) AS n, sum(j.value) AS total, abs(min(j.value)) low
      FROM s, json_each(s.v) j WHERE abs(coalesce(s.w, 0)) >= 0 GROUP BY k
      """)
    let output = try view.send(
      #"{"v":{"a":1,"b":1}}"#, #"{"v":{"a":1,"c":1,"b":9223372036854775807}}"#,
      #"{"v":{"a":1,"d":-9223372036854775808}}"#, #"{"v":{"a":1},"w":-9223372036854775808}"#,
      #"{"v":{"a":1,"\#(String(repeating: "k", count: 5000))":1}}"#, #"{"v":{"a":2}}"#)
    #expect(output == #"a={"k":"a","n":3,"total":4,"low":1} b={"k":"b","n":1,"total":1,"low":1}"#)
    #expect(view.rejected.map(\.offset.rawValue) == [1, 2, 3, 4])
  }

  @Test func parametersAndTimesKeepTheirMeaning() throws {
    var definition = ContinuousDefinition(
      .view,
      """
      SELECT iso(tumble(ts, '1d')) day, sum(v * ?) + ? "v 2", max(_time) > '1970-01-01' rows FROM s
      WHERE v > :low GROUP BY TUMBLE(s.ts, '1d') HAVING count(*) >= ?;
      """)
    definition.parameters = Array("[10, 1, 2, 1]".utf8)
    #expect(
      try ContinuousHarness(definition).send(#"{"ts":5,"v":3}"#, #"{"ts":5,"v":2}"#)
        == #"0={"day":"1970-01-01T00:00:00.000Z","v 2":31,"rows":1}"#)
  }

  @Test func groupingByKeyShowsCurrentValues() throws {
    let view = try ContinuousHarness(
      .view, "SELECT * FROM s WHERE kind IS NULL GROUP BY _key HAVING hidden IS NOT true")
    func send(_ value: String, _ key: String?) throws -> String {
      try view.send([Sample(value, key: key)])
    }
    #expect(try send(#"{"on":true}"#, "5") == #"5={"on":true}"#)
    #expect(try send(#"{"kind":"other"}"#, "5") == "")
    #expect(try send(#"{"hidden":true}"#, "5") == "5=null")
    #expect(try send(#"{"v":1}"#, "5") == #"5={"v":1}"#)
    #expect(try send("null", "5") == "5=null")
    #expect(try send("null", "6") == "" && view.last.changes.isEmpty)
    #expect(try send("{}", nil) == "" && view.rejected.count == 1)
    #expect(view.last.size.rows == 0)
  }

  @Test func keepDropsGroupsWithAllOfTheirState() throws {
    var definition = ContinuousDefinition(.view, "SELECT count(DISTINCT v) AS n FROM s GROUP BY u")
    definition.keepMilliseconds = 100
    let view = try ContinuousHarness(definition)
    let start = view.nowMilliseconds
    try view.send(#"{"u":"a","v":1}"#, #"{"u":"ab","v":1}"#)
    #expect(view.last.nextExpiryMilliseconds == start + 100)
    view.nowMilliseconds += 60
    #expect(try view.send(#"{"u":"ab","v":1}"#) == "")
    try view.rebuild()
    view.nowMilliseconds += 40
    #expect(try view.send([]) == "a=null" && view.last.nextExpiryMilliseconds == start + 160)
    #expect(try view.send(#"{"u":"a","v":1}"#, #"{"u":"ab","v":1}"#) == #"a={"n":1}"#)
    view.nowMilliseconds += 100
    #expect(try view.send([]) == "ab=null a=null" && view.last.nextExpiryMilliseconds == nil)
    try view.send([], sweep: .init(position: nil, bytesMax: 1 << 20))
    #expect(view.last.changes.map(\.readableBytes) == [5], "only the row count remains")
  }

  @Test func readsSeeOnlyCommitsAndSnapshotsStayFixed() throws {
    let view = try ContinuousHarness(.view, Self.spend)
    try view.send(#"{"u":"a","v":1}"#)
    let first = try view.rows(snapshot: 1)
    let step = ContinuousStep(batches: view.batch([Sample(#"{"u":"b"}"#)]), nowMilliseconds: 0)
    _ = try view.engine.step(step, timeLimit: .seconds(600))
    #expect(try view.rows() == first)
    let version = StateVersion(step: 2, checkpoint: ByteBuffer(string: "cursor"))
    try view.engine.commit(version)
    #expect(try view.rows().count == 2)
    #expect(try view.rows(snapshot: 1) == first)
    let page = try view.engine.rows(RowsRequest(.key(ByteBuffer(string: "b"))))
    #expect(page.rows.count == 1 && page.version == version)
    view.engine.release(snapshot: 1)
    #expect(try view.rows(snapshot: 1).count == 2)
    try view.reopen()
    #expect(view.engine.opening.version == version && view.engine.opening.size.rows == 2)
  }

  @Test func aStepThatExceedsTheStateLimitIsRolledBack() throws {
    let view = try ContinuousHarness(.view, Self.spend)
    view.stateBytesMax = 16 << 10
    try view.reopen()
    try view.send(#"{"u":"a","v":1}"#)
    let error = #expect(throws: SQLError.self) {
      try view.send((0..<500).map { Sample(#"{"u":\#($0)}"#) })
    }
    #expect(error?.kind == .limitExceeded)
    try view.reopen()
    #expect(try view.rows().count == 1 && view.engine.opening.version.step == 1)
  }

  @Test(arguments: ["SQLite format", "needle"])
  func aCorruptFileIsReplacedByAnEmptyOne(target: String) throws {
    let view = try ContinuousHarness(.view, "SELECT last(v) FROM s GROUP BY u")
    try view.send(#"{"u":"a","v":"needle"}"#)
    try view.reopen {
      let file = open(view.path, O_RDWR)
      defer { close(file) }
      var bytes = [UInt8](repeating: 0, count: 1 << 16)
      _ = read(file, &bytes, bytes.count)
      #expect(pwrite(file, "?", 1, bytes.firstRange(of: target.utf8)?.lowerBound ?? -1) == 1)
    }
    if target == "needle" {
      #expect(#expect(throws: SQLError.self) { try view.rows() }?.kind == .unavailable)
      #expect(#expect(throws: SQLError.self) { try view.send([]) }?.kind == .unavailable)
      try view.reopen()
    }
    #expect(view.engine.opening.version.step == 0)
    try view.engine.replay(view.journal[0])
    try view.engine.commit(StateVersion(step: 1))
    #expect(try view.rows() == view.folded)
  }

  @Test(arguments: [
    ("SELECT a, b, count(*) FROM s GROUP BY a", "b is neither in GROUP BY"),
    ("SELECT a, max(b) FROM s", "a is neither"),
    ("SELECT b + count(*) FROM s GROUP BY a", "b is neither"),
    ("SELECT count(*) FROM s GROUP BY a HAVING b > 1", "b is neither"),
    ("SELECT A, count(*) FROM s GROUP BY a", "A is neither"),
    ("SELECT a + b * 2 FROM s GROUP BY a + b", "in parentheses"),
    ("SELECT 1 - a - b FROM s GROUP BY a - b", "in parentheses"),
    ("SELECT -a || b FROM s GROUP BY a || b", "in parentheses"),
    ("SELECT 1 BETWEEN a AND b FROM s GROUP BY a AND b", "in parentheses"),
    ("SELECT a = 'x' FROM s GROUP BY a = 'X'", "a is neither"),
    ("SELECT j.value FROM s, json_each(a) j, json_each(b) k GROUP BY k.value", "neither"),
    ("SELECT sum(v) AS v FROM s GROUP BY a HAVING v > 1", "means the field"),
    ("SELECT * FROM s GROUP BY a", "GROUP BY _key"),
    ("SELECT a FROM s", "GROUP BY _key"),
    ("SELECT DISTINCT count(*) FROM s GROUP BY a", "accepted"),
    ("SELECT group_concat(a) FROM s", "group_concat()"),
    ("SELECT percentile(a, 50) FROM s", "percentile()"),
    ("SELECT sum(a) OVER () FROM s", "window function sum()"),
    ("SELECT count(*) FROM s GROUP BY a COLLATE NOCASE", "lower()"),
    ("SELECT max(a COLLATE NOCASE) FROM s", "lower()"),
    ("SELECT count(*) FROM s GROUP BY a ORDER BY 1", "accepted"),
    ("SELECT a, count(*) AS n FROM s GROUP BY a ORDER BY n DESC LIMIT 3", "accepted"),
    ("SELECT count(*) FROM s LIMIT 1", "LIMIT"),
    ("SELECT count(*) FROM (SELECT a FROM s)", "accepted"),
    ("SELECT count(*) FROM s UNION ALL SELECT 1", "`refresh`"),
    ("SELECT count(*) FROM s x, s y", "one record of the source"),
    ("SELECT a, count(*) FROM s GROUP BY (1)", "position"),
    ("SELECT max(date()) FROM s", "clock"),
    ("SELECT 2 * (a + b), a + b > 1, 1 + a * b FROM s GROUP BY a + b, (a * b)", "accepted"),
    ("SELECT value, s.a FROM s, json_each(s.b) j GROUP BY j.value, a", "accepted"),
    ("SELECT count(*) over FROM s WHERE a = 'x' COLLATE NOCASE", "accepted"),
  ])
  func validation(sql: String, expected: String) {
    let message = ContinuousDefinition(.view, sql).rejection
    #expect(message.contains(expected), "\(message)")
  }

  @Test func anErrorPointsIntoTheOriginalText() {
    let sql = "SELECT userId, userid, b FROM shop.orders GROUP BY userId, userid"
    let error = #expect(throws: SQLError.self) {
      try ContinuousEngine.validate(ContinuousDefinition(.view, sql))
    }
    #expect(error?.position == 23)
  }
}
