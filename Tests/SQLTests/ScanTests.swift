// Tests which parts of a stream a statement reads, and how often.
import Samples
import Testing
import Wire

@Suite struct ScanTests {
  let host = MemoryHost([
    "a": (0..<30).map {
      Sample("{\"n\":\($0),\"g\":\($0 % 3),\"t\":\"\($0)\"}", key: "k\($0 % 5)")
    },
    "b": (0..<20).map { Sample("{\"n\":\(2 * $0),\"k\":\"k\($0)\"}") },
  ])

  @Test func pushesConditionsOnMetadataIntoTheScan() throws {
    let rows = try host.query(
      "SELECT n FROM a WHERE _key = :k AND _time >= ms('2s') AND _time < 8000.5 AND _shard = 0 "
        + "AND _offset IN (26, 6, 11)", parameters: #"{"k":"k1"}"#)
    #expect(rows == "[6] [11] [26]")
    let scan = try #require(host.scans.first)
    #expect(host.scans.count == 1 && scan.key == Array("k1".utf8))
    #expect(scan.timesMilliseconds == 2000...8001 && scan.shards == 0...0 && scan.offsets == 6...26)
  }

  @Test(arguments: [
    ("_offset > 9 AND _offset < 5", 0, 0), ("_key = nullif('a', 'a')", 0, 0),
    ("_offset = '3'", 1, 1),
    ("_key = 'K1' COLLATE NOCASE", 6, 1), ("_key IN ('k1', 'k2')", 12, 1), ("g IN (1, 2)", 20, 1),
    ("_offset < 2 OR _offset > 27", 4, 1), ("_offset < 1e30", 30, 1),
    ("g = abs(-1) OR n = abs(0)", 11, 1),
  ])
  func boundsNeverExcludeAMatch(condition: String, matches: Int, scans: Int) throws {
    #expect(try host.query("SELECT count(*) FROM a WHERE \(condition)") == "[\(matches)]")
    #expect(host.scans.count == scans)
  }

  @Test(arguments: [
    ("a JOIN b ON a.n = b.n", 15, 2), ("a x JOIN a y ON x.g = y.g", 300, 2),
    ("a LEFT JOIN b ON b.n = a.n WHERE b.n IS NULL", 15, 2),
    ("a FULL JOIN b ON b.n = a.n", 35, 3),
    ("a WHERE EXISTS (SELECT 1 FROM b WHERE b.n = a.n)", 15, 2),
    ("a WHERE n = (SELECT max(y.n) FROM a y WHERE y.g = a.g)", 3, 2),
    ("a JOIN b ON b.n BETWEEN a.n AND a.n + 1", 30, 2), ("a, b", 600, 3),
    ("a JOIN b ON a.n + b.n = 10", 6, 3), ("b JOIN a ON a._key = b.k", 30, 3),
    ("a x JOIN a y ON y._offset = x._offset + 1", 29, 3),
    ("a x CROSS JOIN a y ON y.g = x.g AND y._time BETWEEN x._time - 1000 AND x._time", 57, 4),
    ("b CROSS JOIN a ON a.t = CAST(b.n AS INTEGER)", 15, 2), ("b CROSS JOIN a ON a.t = b.k", 0, 2),
    ("b CROSS JOIN a ON a.t < b.k", 600, 2),
    ("a JOIN (SELECT g, max(n) m FROM a GROUP BY g) c ON c.m = a.n", 3, 2),
  ])
  func joinsReadEachStreamAFewTimesAtMost(from: String, rows: Int, scansMax: Int) throws {
    #expect(try host.query("SELECT count(*) FROM \(from)") == "[\(rows)]")
    #expect(host.scans.count <= scansMax)
    #expect(host.openScanCount == 0)
  }

  @Test func aCopyKeepsTheConstantBounds() throws {
    #expect(
      try host.query("SELECT count(*) FROM b CROSS JOIN a ON a.n = b.n WHERE a._time >= 8000")
        == "[3]")
    #expect(host.scans.last?.timesMilliseconds.lowerBound == 8000)
  }

  @Test func limitClosesTheScanEarly() throws {
    #expect(try host.query("SELECT n FROM a LIMIT 1") == "[0]")
    #expect(host.openScanCount == 0 && host.opened == ["a"])
  }
}
