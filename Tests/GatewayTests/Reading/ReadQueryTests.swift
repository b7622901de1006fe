// Tests the parsing and validation of read requests.
import Testing
import Wire

@testable import Engine
@testable import Gateway
@testable import GatewayRecords
@testable import HTTPTransport

@Suite struct ReadAcceptTests {
  private func format(_ accept: String?, live: String? = nil) throws -> ReadFormat {
    try ReadFormat(accept: accept.map { [$0] } ?? [], live: live)
  }

  @Test(
    arguments: [
      (nil, ReadFormat.page), ("", .page), ("*/*", .page), ("application/json", .page),
      ("application/*", .page), ("text/html,application/xhtml+xml,*/*;q=0.8", .page),
      ("application/x-ndjson", .lines), ("APPLICATION/X-NDJSON ; q=1", .lines),
      ("text/event-stream", .events), ("text/*", .events), ("*/*, text/event-stream", .events),
      ("application/json;q=0.5, text/event-stream;q=0.9", .events),
      ("application/json, application/x-ndjson", .page),
      ("application/octet-stream", .raw(.newline)),
      ("application/octet-stream;framing=length", .raw(.length)),
      ("application/octet-stream; framing=\"newline\"", .raw(.newline)),
      ("application/json;q=0, */*", .lines),
      ("application/octet-stream;framing=odd, application/json;q=0.1", .page),
    ] as [(String?, ReadFormat)])
  func `Accept selects the format`(accept: String?, expected: ReadFormat) throws {
    #expect(try format(accept) == expected)
  }

  @Test(arguments: [
    "image/png", "application/octet-stream;framing=odd", "application/json;q=0",
    "text/event-stream;q=0, text/*",
  ])
  func `an Accept header without a supported format returns 406`(accept: String) {
    let problem = #expect(throws: Problem.self) { try format(accept) }
    #expect(problem?.errorCode == .notAcceptable)
  }

  @Test func `the live parameter overrides Accept`() throws {
    #expect(try format("application/json", live: "sse") == .events)
    #expect(try format(nil, live: "ndjson") == .lines)
    #expect(throws: Problem.self) { try format(nil, live: "yes") }
  }

  @Test func `several Accept headers are one list`() throws {
    let format = try ReadFormat(accept: ["image/png", "application/x-ndjson"], live: nil)
    #expect(format == .lines)
  }
}

@Suite struct ReadQueryTests {
  private func query(
    _ text: String, accept: String? = nil, lastEventID: String? = nil
  ) throws -> ReadQuery {
    var headers = Headers()
    if let accept { headers.fields.append(("accept", accept)) }
    if let lastEventID { headers.fields.append(("last-event-id", lastEventID)) }
    return try ReadQuery(
      Query(text, known: ReadQuery.parameters), headers, waitMax: .seconds(60))
  }

  private func code(_ text: String, accept: String? = nil) -> ErrorCode? {
    do {
      _ = try query(text, accept: accept)
      return nil
    } catch { return (error as? Problem)?.errorCode }
  }

  @Test func `from accepts keywords, times, offsets and negative counts`() throws {
    #expect(try query("").start == .earliest)
    #expect(try query("from=tail").start == .tail)
    #expect(try query("from=1044").start == .offset(Offset(1044)))
    #expect(try query("from=-100").start == .last(100))
    #expect(
      try query("from=@2026-01-01T00:00:00Z").start == .time(ManualClock.start))
    #expect(
      try query("from=@2026-01-01T02:00:00%2B02:00").start == .time(ManualClock.start))
  }

  @Test(arguments: [
    "from=", "from=-0", "from=-", "from=01", "from=+1", "from=later", "from=@yesterday",
    "from=18446744073709551616", "limit=0", "limit=10001", "limit=x", "max_bytes=0",
    "max_bytes=16777217", "wait=61s", "wait=5", "until=", "until=-3", "incarnation=x", "live=no",
    "event=message", "batch=true", "live=sse&event=other", "live=sse&wait=1s",
    "live=ndjson&max_bytes=5", "live=sse&batch=2", "limit=1&limit=1",
  ])
  func `an invalid parameter value is rejected`(text: String) {
    #expect(code(text) == .badParameter)
  }

  @Test func `an unknown parameter is rejected`() {
    #expect(code("form=tail") == .unknownField)
  }

  @Test func `any corruption of a cursor is rejected`() throws {
    let cursor = Cursor(incarnation: 7, place: .allShards([Offset(1), Offset(70_000)])).encoded()
    #expect(try query("cursor=\(cursor)").start == .cursor(Cursor(decoding: cursor)))
    for index in cursor.indices {
      for letter in ["A", "B", "z", "-"] where letter != String(cursor[index]) {
        var damaged = cursor
        damaged.replaceSubrange(index...index, with: letter)
        #expect(code("cursor=\(damaged)") == .badCursor)
      }
    }
    #expect(code("cursor=") == .badCursor)
    #expect(code("cursor=\(cursor)A") == .badCursor)
  }

  @Test func `Last-Event-ID overrides cursor, and cursor overrides from`() throws {
    let first = Cursor(incarnation: 7, place: .shard(0, Offset(1)))
    let second = Cursor(incarnation: 7, place: .shard(0, Offset(2)))
    let text = "from=tail&cursor=\(first.encoded())"
    #expect(try query(text).start == .cursor(first))
    #expect(
      try query(text + "&live=sse", lastEventID: second.encoded()).start == .cursor(second))
    #expect(try query(text + "&live=sse", lastEventID: "").start == .cursor(first))
    // Only an event stream uses Last-Event-ID.
    #expect(try query(text, lastEventID: second.encoded()).start == .cursor(first))
  }

  @Test func `only an event stream honors an end cursor`() throws {
    let ended = Cursor(incarnation: 7, place: .shard(0, Offset(1)), isEnded: true).encoded()
    #expect(try query("cursor=\(ended)", accept: "text/event-stream").hasEnded)
    #expect(try query("", accept: "text/event-stream", lastEventID: ended).hasEnded)
    #expect(try !query("cursor=\(ended)").hasEnded)
  }

  @Test func `NDJSON and raw responses are pages only with a limit or a wait`() throws {
    let ndjson = "application/x-ndjson"
    #expect(try query("").isPage)
    #expect(try !query("from=5&until=9&key=a", accept: ndjson).isPage)
    #expect(try query("limit=5", accept: ndjson).isPage)
    #expect(try query("max_bytes=5", accept: ndjson).isPage)
    #expect(try query("wait=5s", accept: "application/octet-stream").isPage)
    #expect(try !query("live=ndjson&limit=5").isPage)
  }
}

@Suite struct ReadTargetTests {
  private let log = ScriptedLog(ManualExecutor())

  private func target(_ text: String, shards: Int, shardIndex: Int? = nil, accept: String? = nil)
    throws -> ReadTarget
  {
    let query = try ReadQuery(
      Query(text, known: ReadQuery.parameters), Headers(accept.map { [("accept", $0)] } ?? []),
      waitMax: .seconds(60))
    return try ReadTarget(log.makeStream(shards: shards), shardIndex, query)
  }

  private func code(_ text: String, shards: Int, shardIndex: Int? = nil, accept: String? = nil)
    -> ErrorCode?
  {
    do {
      _ = try target(text, shards: shards, shardIndex: shardIndex, accept: accept)
      return nil
    } catch { return (error as? Problem)?.errorCode }
  }

  @Test func `a stream with too many shards can be read only one shard at a time`() {
    #expect(code("", shards: 65) == .tooManyShards)
    #expect(code("", shards: 64) == nil)
    #expect(code("", shards: 65, shardIndex: 64) == nil)
  }

  @Test func `offsets need one shard`() {
    #expect(code("from=-5", shards: 2) == nil)
    for text in ["from=5", "until=5"] {
      #expect(code(text, shards: 2) == .badParameter)
      #expect(code(text, shards: 2, shardIndex: 1) == nil)
      #expect(code(text, shards: 1) == nil)
    }
  }

  @Test func `raw values require a single shard`() {
    let accept = "application/octet-stream"
    #expect(code("", shards: 2, accept: accept) == .notAcceptable)
    #expect(code("", shards: 2, shardIndex: 0, accept: accept) == nil)
  }

  @Test func `a different incarnation is rejected`() {
    #expect(code("incarnation=7", shards: 1) == nil)
    #expect(code("incarnation=8", shards: 1) == .streamReplaced)
  }

  @Test func `a cursor belongs to its stream and its shards`() throws {
    let target = try target("", shards: 2)
    let shard = try self.target("", shards: 2, shardIndex: 1)
    func code(_ target: ReadTarget, _ cursor: Cursor) -> ErrorCode? {
      do {
        _ = try target.offsets(of: cursor)
        return nil
      } catch { return error.errorCode }
    }
    let all = Cursor(incarnation: 7, place: .allShards([Offset(1), Offset(2)]))
    let one = Cursor(incarnation: 7, place: .shard(1, Offset(2)))
    #expect(code(target, all) == nil)
    #expect(code(shard, one) == nil)
    #expect(code(target, one) == .badCursor)
    #expect(code(shard, all) == .badCursor)
    #expect(code(shard, Cursor(incarnation: 7, place: .shard(0, Offset(2)))) == .badCursor)
    #expect(code(target, Cursor(incarnation: 7, place: .allShards([Offset(1)]))) == .badCursor)
    #expect(
      code(target, Cursor(incarnation: 6, place: .allShards([Offset(1), Offset(2)])))
        == .streamReplaced)
  }
}
