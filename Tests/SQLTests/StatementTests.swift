// Tests how statements see records as rows, and how their results are written.
import Samples
import Testing
import Wire

@testable import SQL

@Suite struct StatementTests {
  let host = MemoryHost(json: [
    "orders": [
      #"{"id":1,"user":"a","total":10.5,"paid":true,"items":[{"sku":"x"},{"sku":"y"}]}"#,
      #"{"id":2,"user":"b","total":200,"paid":false,"customer":{"address":{"city":"K\u00f6ln"}}}"#,
      #"{"id":3,"user":"a","total":-5,"oid":7}"#,
    ],
    "users": [#"{"id":"a","name":"Ann"}"#, #"{"id":"c","name":"Cy"}"#],
    "Users": [#"{"id":"upper"}"#],
    "shop.new-orders": ["{\"n\":1}"], "2026": ["{\"n\":2}"], "sqlite_master": ["{\"n\":3}"],
    "cases": [#"{"userId":1,"userid":2,"Key":3,"key":4,"_Key":5,"a b":6,"a.b":7}"#],
    "numbers": [
      #"{"n":9223372036854775807}"#, #"{"n":18446744073709551615}"#,
      #"{"n":-18446744073709551615}"#,
      #"{"n":1e999}"#, #"{"n":0.1}"#, #"{"n":2.0}"#, #"{"n":1,"n":[1, 2.50]}"#,
    ],
    "decimals": [#"{"n":0.1234567890123456789,"m":1.5000000000000000000,"type":"t"}"#],
    "long": [
      #"{"n":1.0000000000000000001,"gps":-122.419415499999999497,"#
        + #""deep":{"n":1.0000000000000000001}}"#,
      #"{"n":1.0000000000000000002,"big":18446744073709551617}"#,
      #"{"n":1,"big":18446744073709551616}"#,
    ],
    "twin": [
      #"{"n":1.0000000000000000002,"list":[1.0000000000000000001],"#
        + #""deep":{"big":20000000000000000001}}"#
    ],
    "sums": [#"{"n":9223372036854775807}"#, #"{"n":5}"#, #"{"n":-10}"#],
    "scalars": ["5", "\"text\"", "null", "[1]"], "empty": [],
  ])

  @Test(arguments: [
    ("SELECT id, total FROM orders WHERE total > 0", "[1,10.5] [2,200]"),
    ("SELECT user, sum(total) s FROM orders GROUP BY user ORDER BY s;", #"["a",5.5] ["b",200]"#),
    ("SELECT count(*) AS total FROM orders WHERE total > 0", "[2]"),
    ("SELECT upper(user) u, count(*) AS n FROM orders GROUP BY u HAVING n > 1", #"["A",2]"#),
    ("SELECT paid FROM orders", "[true] [false] [null]"),
    ("SELECT paid, paid + 0 FROM orders ORDER BY total", "[null,null] [true,1] [false,0]"),
    ("SELECT id FROM orders WHERE paid = true OR paid IS false", "[1] [2]"),
    ("SELECT sum(n) FROM sums", "[9223372036854775802]"),
    ("SELECT n + m FROM decimals", "[1.6234567890123456789]"),
    ("SELECT sum(n), count(DISTINCT n) FROM long", "[3.0000000000000000003,3]"),
    ("SELECT count(*) FROM long WHERE n > 1", "[2]"),
    ("SELECT count(*) FROM long WHERE CAST(n AS numeric) > 1", "[2]"),
    ("SELECT n FROM long ORDER BY n DESC LIMIT 1", "[1.0000000000000000002]"),
    ("SELECT count(*) FROM long a JOIN twin b ON a.n = b.n", "[1]"),
    ("SELECT _offset FROM long WHERE n = 1.0000000000000000001", "[0]"),
    ("SELECT count(*) FROM orders WHERE id >= 1.0000000000000000001", "[2]"),
    (
      "SELECT floor(big), -big FROM long LIMIT 1 OFFSET 1",
      "[18446744073709551617,-18446744073709551617]"
    ),
    (
      "SELECT value, value::numeric, array_contains(list, 1) FROM twin, json_each(list)",
      "[1.0000000000000000001,1.0000000000000000001,0]"
    ),
    ("SELECT max(big) FROM long", "[18446744073709551617]"),
    ("SELECT sum(big) FROM long", "[36893488147419103233]"),
    ("SELECT deep->>'n', gps * 2 FROM long LIMIT 1", "[1.0000000000000000001,-244.838831]"),
    ("SELECT CAST(deep->>'n' AS numeric) + 1 FROM long LIMIT 1", "[2.0000000000000000001]"),
    ("SELECT oid, rowid FROM orders WHERE id = 3", "[7,null]"),
    (
      "SELECT customer->>'$.address.city', customer->'address' FROM orders WHERE id = 2",
      #"["Köln",{"city":"K\u00f6ln"}]"#
    ),
    (
      "SELECT items->0->>'sku', items->>'$[#-1].sku', user->>'x' FROM orders LIMIT 1",
      #"["x","y",null]"#
    ),
    ("SELECT id, value->>'sku' FROM orders, json_each(items)", #"[1,"x"] [1,"y"]"#),
    ("SELECT * FROM json_each('{\"a\":[1]}')", #"["a",[1],"array",null,"$.a","$"]"#),
    (
      "SELECT fullkey, atom FROM json_tree('{\"a\":[1]}')", #"["$",null] ["$.a",null] ["$.a[0]",1]"#
    ),
    ("SELECT id FROM orders WHERE _value ILIKE '%SKU%' AND items GLOB '*y*'", "[1]"),
    (
      "SELECT t LIKE '%b', t LIKE 'a', t LIKE 'a_b', t GLOB 'a*b', 'a' LIKE t, t LIKE t, "
        + "char(97, 65533, 98) LIKE t FROM (SELECT char(97, 0, 98) AS t)", "[1,0,1,1,0,1,0]"
    ),
    (
      "SELECT n FROM numbers ORDER BY _offset",
      "[9223372036854775807] [18446744073709551615] [-18446744073709551615] [1e999] [0.1] [2.0] "
        + "[[1, 2.50]]"
    ),
    (
      "SELECT _offset FROM numbers WHERE n = 18446744073709551615 OR n IN (5, "
        + "-18446744073709551615)",
      "[1] [2]"
    ),
    ("SELECT json_object('n', n) FROM numbers WHERE _offset = 1", #"[{"n":18446744073709551615}]"#),
    (
      "SELECT json_group_array(id), json_group_object(id, paid) FROM orders",
      #"[[1,2,3],{"1":true,"2":false,"3":null}]"#
    ),
    (
      "SELECT json_set(json_remove(_value, '$.name'), '$.x', json_array(1, "
        + "'a')) FROM users LIMIT 1",
      #"[{"id":"a","x":[1,"a"]}]"#
    ),
    ("SELECT _value, x FROM scalars", #"[5,null] ["text",null] [null,null] [[1],null]"#),
    (
      "SELECT userId, userid, Key, key, _Key, _key, \"a b\", \"a.b\" FROM cases",
      "[1,2,3,4,5,null,6,7]"
    ),
    ("SELECT USERID FROM cases", "[null]"),
    ("SELECT userid FROM (SELECT * FROM cases) WHERE userId = 1", "[2]"),
    ("SELECT sum(total) AS Total FROM orders GROUP BY user ORDER BY total DESC", "[200] [5.5]"),
    ("SELECT Users.id, users.id FROM Users, users LIMIT 1", #"["upper","a"]"#),
    (
      "SELECT n FROM shop.new-orders UNION ALL SELECT n FROM \"shop.new-orders\" UNION ALL "
        + "SELECT n FROM 2026 UNION ALL SELECT n FROM sqlite_master", "[1] [1] [2] [3]"
    ),
    (
      "SELECT o.id, u.name FROM orders o LEFT JOIN users u ON u.id = o.user",
      #"[1,"Ann"] [2,null] [3,"Ann"]"#
    ),
    (
      "SELECT o.id, u.name FROM orders o RIGHT JOIN users u ON u.id = o.user",
      #"[1,"Ann"] [3,"Ann"] [null,"Cy"]"#
    ),
    ("SELECT id FROM orders a JOIN orders b USING (id)", "[1] [2] [3]"),
    (
      "SELECT u.name AS name, count(*) FROM orders o JOIN users u ON u.id = o.user GROUP BY name",
      #"["Ann",2]"#
    ),
    (
      "WITH j AS (SELECT o.*, u.name FROM orders o JOIN users u ON u.id = "
        + "o.user) SELECT id, name FROM j",
      #"[1,"Ann"] [3,"Ann"]"#
    ),
    ("SELECT user AS id FROM orders WHERE user IN (SELECT id FROM users)", #"["a"] ["a"]"#),
    (
      "WITH c AS (SELECT user AS id FROM orders) SELECT count(*) FROM c WHERE "
        + "id IN (SELECT id FROM users)",
      "[2]"
    ),
    (
      "SELECT upper(user) AS name FROM orders GROUP BY name UNION ALL SELECT name FROM users",
      #"["A"] ["B"] ["Ann"] ["Cy"]"#
    ),
    (
      "SELECT id, _offset FROM (SELECT * FROM Users UNION ALL SELECT * FROM users)",
      #"["upper",0] ["a",0] ["c",1]"#
    ),
    ("SELECT DISTINCT * FROM (SELECT * FROM Users UNION ALL SELECT * FROM Users)", #"["upper"]"#),
    (
      "SELECT id FROM (SELECT *, row_number() OVER (PARTITION BY user ORDER BY "
        + "id DESC) r FROM orders) WHERE r = 1",
      "[3] [2]"
    ),
    (
      "WITH RECURSIVE c(x) AS (VALUES (1) UNION ALL SELECT x + 1 FROM c WHERE x "
        + "< 3) SELECT count(*) FROM c",
      "[3]"
    ),
    (
      "SELECT max(user), first(id), last(paid), max_by(id, total), min_by(user, "
        + "total), percentile(id, 75) FROM orders",
      #"["b",1,0,2,"a",2.5]"#
    ),
    (
      "SELECT count(*), first(x), percentile(x, 5), json_group_array(x) FROM empty",
      "[0,null,null,[]]"
    ),
    (
      "SELECT ms('1970-01-02'), ms('5m'), iso(1500), tumble(-1, '1s'), "
        + "tumble('1970-01-01 01:30:00', '1h')",
      #"[86400000,300000,"1970-01-01T00:00:01.500Z",-1000,3600000]"#
    ),
    (
      "SELECT split_part('a::b::c', '::', 2), split_part('a,b', ',', -1), "
        + "split_part('a', ',', 2), split_part('a', ',', -2)",
      #"["b","b","",""]"#
    ),
  ])
  func returnsRows(statement: String, rows: String) throws {
    #expect(try host.query(statement) == rows)
    #expect(host.openScanCount == 0)
  }

  @Test func starHasAColumnForEachMemberOfTheResult() throws {
    #expect(
      try host.query("SELECT _offset, * FROM orders WHERE id <> 2").hasSuffix(
        #"[2,3,"a",-5,null,null,7]"#))
    #expect(host.names == ["_offset", "id", "user", "total", "paid", "items", "oid"])
    #expect(host.scans.count == 1)
    #expect(
      try host.query("SELECT * FROM scalars", .object)
        == #"{"_value":5} {"_value":"text"} {"_value":null} {"_value":[1]}"#)
    #expect(
      try host.query(
        "SELECT * FROM Users a LEFT JOIN users b ON b.id = 'a' LEFT JOIN empty ON 1", .object)
        == #"{"id":"upper","id:1":"a","name":"Ann"}"#)
    #expect(
      try host.query("SELECT *, 1 id, 2 id FROM Users", .object)
        == #"{"id:2":"upper","id":1,"id:1":2}"#)
  }

  @Test func starFindsALateMemberOfAResultThatIsTooLargeToHold() throws {
    let host = MemoryHost(json: ["s": Array(repeating: "{\"a\":1}", count: 4) + ["{\"b\":2}"]])
    host.heldBytesMax = 40
    #expect(try host.query("SELECT * FROM s") == "[1,null] [1,null] [1,null] [1,null] [null,2]")
    #expect(host.scans.count == 2)
  }

  @Test func namesColumnsAsWrittenAndUniquely() throws {
    _ = try host.query("SELECT *, id, id FROM Users")
    #expect(host.names == ["id:2", "id", "id:1"])
    _ = try host.query("SELECT userId, userid, userId + 1, \"a b\" AS \"x\"\"y\" FROM cases")
    #expect(host.names == ["userId", "userid", "userId + 1", "x\"y"])
  }

  @Test func showsMetadataAndBinaryRecords() throws {
    var binary = Sample("", contentType: "image/png")
    binary.value = [0xff, 0x00]
    let host = MemoryHost([
      "s": [Sample("{\"a\":1}", key: "k", headers: ["h", "v"], contentType: "text/plain"), binary]
    ])
    #expect(
      try host.query("SELECT a, _value, _key, _headers->>'h', _headers, _shard, _time FROM s")
        == #"[1,"{\"a\":1}","k","v",{"h":"v"},0,0] [null,"/wA=",null,null,{},0,0]"#)
    #expect(host.warnings.contains { $0.contains("base64") })
  }

  @Test func writesValidJSONAndWarnsAboutEachChange() throws {
    #expect(
      try host.query("SELECT 1e999, CAST(x'61ff' AS TEXT), char(0)")
        == "[null,\"a\u{fffd}\",\"\\u0000\"]")
    #expect(host.warnings.count == 2)
  }

  @Test func writesCSVThatIsSafeInSpreadsheets() throws {
    _ = try host.query(
      "SELECT -5 \"=a\", '-5' b, '-5+1' c, ' =1' d, '@x,\"' e, '' f, NULL g, json_array(1,2) h",
      .csv)
    #expect(
      host.output
        == "'=a,b,c,d,e,f,g,h\r\n-5,\"-5\",'-5+1,\"' =1\",\"'@x,\"\"\",\"\",,\"[1,2]\"\r\n")
    _ = try host.query("SELECT NULL a", .csv)
    #expect(host.output == "a\r\n\"\"\r\n")
  }

  @Test func bindsParameters() throws {
    let named = #"{"a":"x'","b":18446744073709551615,"c":{"d":[1]},"e":true}"#
    #expect(
      try host.query("SELECT :a, @b, $c, :e", parameters: named)
        == #"["x'",18446744073709551615,{"d":[1]},1]"#)
    #expect(try host.query("SELECT ?, ?", parameters: "[1.5,null]") == "[1.5,null]")
    #expect(host.error("SELECT 1, :x", parameters: named)?.position == 10)
    #expect(host.error("SELECT ?", parameters: "[1,2]")?.kind == .invalid)
  }

  @Test func decimalLiteralsEqualTheSameDigitsInARecord() throws {
    var random = Random(seed: 1)
    let numbers = (0..<6000).map { _ in "\(random.below(90)).\(100_000 + random.below(900_000))" }
    let host = MemoryHost(json: ["s": ["[" + numbers.joined(separator: ",") + "]"]])
    let list = numbers.joined(separator: ",")
    #expect(
      try host.query("SELECT count(*) FROM s, json_each(_value) WHERE value IN (\(list))")
        == "[6000]")
  }

  @Test(arguments: [
    ("SELECT id FROM orders WHERE totl > 1", "Did you mean total?"),
    ("SELECT USERID FROM cases", "Did you mean userId?"),
    ("SELECT o.name FROM orders o JOIN users u ON u.id = o.user", "name does not occur"),
    ("SELECT id FROM orders WHERE items = 'x'", "objects or arrays"),
    ("SELECT m, type FROM decimals, json_each('[1]')", "has a field type"),
  ])
  func warns(statement: String, warning: String) throws {
    _ = try host.query(statement)
    #expect(host.warnings.count == 1 && host.warnings[0].contains(warning), "\(host.warnings)")
  }

  @Test func addsMoreTermsThanSQLiteCanNest() throws {
    let terms = String(repeating: " + total - id + 0.1", count: 40)
    #expect(try host.query("SELECT total\(terms) FROM orders LIMIT 1") == "[394.5]")
  }

  @Test func rejectsAnAliasThatHidesAField() throws {
    let error = try #require(host.error("SELECT id * 2 AS total FROM orders WHERE total > 2"))
    #expect(error.message.contains("both a result column and a field"))
  }

  @Test(arguments: [
    ("user = \"a\"", "Double quotes name a field"),
    ("user > 5", "user is text, but is compared with a number"),
    ("_time > 'yesterday'", "text that is not a time"),
    ("_time > unixepoch()", "looks like"),
    ("id = NULL OR total > 0", "IS NULL"),
    ("ms(user) > 0", "not a time"),
    ("id IN ('1')", "id is a number"), ("paid = 'true'", "a boolean"),
    ("user < id", "user is text"),
    ("items->0 = 'x'", "->>"), ("sqrt(-id) > 0", "no finite result"),
    ("id * 9223372036854775807 > 0", "Integer overflow"),
    ("(id * 1000)::numeric(4, 1) > 0", "too large"),
    ("id = (SELECT id FROM orders)", "several rows"),
    ("user IN (SELECT id FROM orders)", "compared with numbers in id"),
    ("iso(id * 1e15) IS NULL", "9999"),
    ("coalesce(total, '0') IS NULL", "total is a number"),
    ("nullif(id, '1') IS NULL", "id is a number"),
    ("CASE id WHEN '1' THEN 1 END", "id is a number"),
    ("items || '[1]' IS NULL", "joins only text"),
    ("EXISTS (SELECT 1 FROM long WHERE big % 10 = 7)", "more than 15 digits"),
    ("EXISTS (SELECT 1 FROM twin WHERE deep->>'big' + 1 > 0)", "than 64 bits"),
    ("EXISTS (SELECT 1 FROM twin, json_each(list) WHERE value + 1 > 2)", "than 64 bits"),
    ("EXISTS (SELECT 1 FROM long WHERE deep->>'n' + 1 > 0)", "CAST(deep->>'n' AS numeric)"),
  ])
  func rejectsAConditionThatWouldMislead(condition: String, message: String) throws {
    let error = try #require(host.error("SELECT id FROM orders WHERE \(condition)"))
    #expect(error.message.contains(message), "\(error)")
  }

  @Test(arguments: [
    ("SELECT 'é', lenght(id) FROM orders", 12, "Did you mean length()?"),
    ("SELECT userId, userid, nvl() FROM cases", 23, "coalesce()"),
    ("SELECT count(* FROM orders", 15, "parenthesis or END is missing"),
    (
      "SELECT name FROM (SELECT * FROM orders o JOIN users u ON u.id = o.user)", 7,
      "several streams"
    ),
    ("SELECT id FORM orders", 15, "Did you mean FROM"),
    ("SELECT id FROM orders WHERE", 27, "incomplete"),
    ("SELECT order FROM orders", 7, "\"order\""),
    ("SELECT 'a", 7, "closing '"),
    ("SELECT id FROM ordrs", 15, "No stream"),
    ("SELECT customer.address.city FROM orders", 7, "customer->>'$.address.city'"),
    ("SELECT name FROM users o, users u", 7, "o.name"),
    ("SELECT totl FROM (SELECT total FROM orders)", 7, "Did you mean total?"),
    ("SELECT * FROM orders ORDER BY 2", 30, "Name the field"),
    ("SELECT * FROM orders NATURAL JOIN users", 21, "USING"),
    ("SELECT id REGEXP '(' FROM empty", 17, "regular expression"),
    ("SELECT 1; SELECT 2", 10, "one statement"),
    ("WITH c(a, b) AS (SELECT * FROM users) SELECT a FROM c", 24, "Name the fields"),
    (" -- nothing", 11, "empty"),
    ("ATTACH 'x' AS y", 0, "Only SELECT"), ("PRAGMA table_list", 0, "Only SELECT"),
    ("EXPLAIN SELECT 1", 0, "Only SELECT"), ("DELETE FROM orders", 0, "Only SELECT"),
    ("WITH c AS (SELECT 1) DELETE FROM orders", 21, "Only SELECT"),
    ("SELECT load_extension('x')", 7, "not allowed"), ("SELECT zeroblob(9)", 7, "not allowed"),
    ("SELECT * FROM sqlite_schema", 14, "No stream"), ("SELECT * FROM dbstat", 14, "No stream"),
    ("SELECT * FROM pragma_table_list", 14, "No stream"),
    ("SELECT * FROM pragma_table_info('x')", 14, "table-valued"),
  ])
  func rejects(statement: String, position: Int, message: String) throws {
    let error = try #require(host.error(statement))
    #expect(error.position == position && error.message.contains(message), "\(error)")
  }

  @Test func stopsAtItsLimits() {
    let endless = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT "
    let late = #expect(throws: SQLError.self) {
      try host.query(endless + "max(x) FROM c", timeLimit: .milliseconds(1))
    }
    #expect(late?.kind == .limitExceeded && late?.message.contains("1ms") == true)
    let long = #expect(throws: SQLError.self) { try host.query(endless + "x FROM c", rowsMax: 5) }
    #expect(long?.message.contains("5 rows") == true)
    #expect(
      host.error("SELECT sum(n) FROM numbers a, json_each('[1,2]') WHERE a._offset = 0")?.kind
        == .failed)
    #expect(host.openScanCount == 0)
  }

  /// A `FILTER` leaves the grouping to SQLite's sorter.
  @Test(arguments: seeds(3)) func groupingByHashEqualsGroupingBySorting(seed: UInt64) throws {
    var random = Random(seed: seed)
    let edges = [
      "null", "1.0", "1.5", #""1""#, "2147483647", "2147483648", "-2147483648", "4294967297",
    ]
    let records = (0..<1500).map { _ in
      let key = random.oneIn(5) ? random.element(of: edges) : "\(random.below(1400) - 700)"
      return #"{"k":\#(key),"x":\#(random.below(100))}"#
    }
    let host = MemoryHost(json: ["t": records])
    let hashed = try host.query("SELECT sum(x), count(*) FROM t GROUP BY k")
    let sorted = try host.query("SELECT sum(x), count(*) FILTER (WHERE 1) FROM t GROUP BY k")
    #expect(hashed == sorted)
  }
}
