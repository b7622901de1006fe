// Tests which equalities a worker reports for the filter index. test_filter_index.py compares the index with real
// evaluations of random filters.
import SQLCore
import Testing
import Wire

private func text(_ value: String) -> FilterConstant { .text(Array(value.utf8)) }

@Suite struct EqualityTests {
  private static let fields: [(String, IndexedField)] = [
    ("X", .member(["X"])), ("`user-id`", .member(["user-id"])), ("`a b`", .member(["a b"])),
    ("key", .member(["key"])), ("x->'a'->>'b'", .member(["x", "a", "b"])),
    ("x->>'$.a.b'", .member(["x", "a", "b"])), ("JSON_EXTRACT(x, '$.a')", .member(["x", "a"])),
    ("_value->>'a'", .member(["a"])), ("_key", .key), ("_headers->>'a-b'", .header("a-b")),
  ]

  @Test func `fields, paths, keys and headers are recognized on either side`() {
    for (sql, field) in Self.fields {
      for condition in ["\(sql) = 'it''s'", "'it''s' == \(sql)", "(\(sql) IN ('it''s')) -- note"] {
        #expect(EqualityFinder.equalities(in: condition) == [field: [text("it's")]], "\(condition)")
      }
    }
    // On the right side, a filter rejects a name in double quotes as a misquoted string.
    #expect(EqualityFinder.equalities(in: "\"a b\" = 'c'") == [.member(["a b"]): [text("c")]])
  }

  @Test func `AND intersects the constants of a field, and OR keeps the common fields`() {
    let cases: [(String, Set<FilterConstant>)] = [
      ("x IN (1, 2) AND n > 0 AND x IN (2, 3)", [.integer(2)]), ("x = 1 AND x = 2", []),
      ("x = 1 AND y = 1 OR x = '1'", [.integer(1), text("1")]),
      ("n BETWEEN 0 AND 9 AND x = '03/05/2026'", [text("03/05/2026")]),
      ("x = 1 AND CASE WHEN n AND y = 2 AND m THEN 0 ELSE 1 END", [.integer(1)]),
      ("x IN ('\u{e9}', 'e\u{301}')", [.text([0xc3, 0xa9]), .text([0x65, 0xcc, 0x81])]),
    ]
    for (condition, values) in cases {
      #expect(EqualityFinder.equalities(in: condition) == [.member(["x"]): values], "\(condition)")
    }
  }

  @Test(arguments: [
    "NOT x = 1", "x NOT IN (1)", "x != 1", "x = 1 OR y = 1", "x = 1 IS NOT TRUE", "(x = 1) = 0",
    "n BETWEEN 0 AND x = 1", "x = 'a' COLLATE NOCASE", "x COLLATE NOCASE IN ('a')", "x IN (1, y)",
    "x = '2026-03-05'", "x IN ('a', 'March 5, 2026')", "x = '\u{fffd}'", "x = x'61'", "x = 1 + 1",
    "x = 99999999999999999999", "_key = 1", "_offset = 1", "_KEY = 'a'", "_value = 1", "true = 1",
    "x->'a' = '1'", "x->>'0' = 1", "x->>'a.b' = 1", "x->>'$.a[0]' = 1", "y || x->>'a' = 'a'",
    "EXISTS (SELECT 1 FROM json_each(x) WHERE value = 1)", "x = 1) AND (1", "x =", "",
  ])
  func `a condition that other values could satisfy has no equalities`(condition: String) {
    #expect(EqualityFinder.equalities(in: condition).isEmpty)
  }
}
