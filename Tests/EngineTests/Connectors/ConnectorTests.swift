// Tests connectors in the catalog: their streams, their own shards and their run epochs.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import EngineCore

extension EngineFixture {
  /// Creates the connector, or returns the existing one.
  fileprivate func connector(
    _ name: String, _ streams: [String], settings: JSONValue = ["type": "source-test"]
  ) throws -> Connector {
    let outcome: Result<Engine.ConnectorOutcome, CatalogError> = try call {
      engine.ensureConnector(
        name, createOnly: false,
        differences: { $0.spec.settings == settings ? [] : ["settings"] },
        draft: { .using(streams, settings) }, on: client, reply: $0)
    }
    switch try outcome.get() {
    case .created(let connector), .exists(let connector): return connector
    }
  }

  fileprivate func change(
    _ connector: Connector, _ streams: [String], incarnation: UInt64? = nil
  ) throws -> Connector {
    let outcome: Result<Connector, CatalogError> = try call {
      engine.changeConnector(
        connector.name, incarnation: incarnation, ifRevision: nil,
        edit: { .using(streams, $0.spec.settings) }, on: client, reply: $0)
    }
    return try outcome.get()
  }

  fileprivate func deleteConnector(_ name: String) throws {
    let outcome: Result<Void, CatalogError> = try call {
      engine.deleteConnector(name, ifRevision: nil, on: client, reply: $0)
    }
    try outcome.get()
  }

  fileprivate func deleteStream(_ name: String, force: Bool = false) throws {
    let outcome: Result<Void, CatalogError> = try call {
      engine.deleteStream(name, ifRevision: nil, force: force, on: client, reply: $0)
    }
    try outcome.get()
  }

  fileprivate func append(_ value: String, to shard: Shard) throws {
    var builder = FrameBuilder(valuesBytesHint: 16)
    Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) }
    let draft = builder.finish()
    let result: Result<Appended, AppendError> = try call {
      engine.append(draft, to: shard, if: .none, on: client, reply: $0)
    }
    _ = try result.get()
  }

  fileprivate func grantRun(of connector: Connector) throws -> Engine.RunGrant {
    try call { engine.grantRun(of: connector, on: client, reply: $0) }
  }
}

extension ConnectorDraft {
  fileprivate static func using(_ streams: [String], _ settings: JSONValue) -> ConnectorDraft {
    ConnectorDraft(
      streams: streams.enumerated().map { ("streams.\($0.offset).stream", $0.element) },
      settings: settings)
  }
}

struct ConnectorTests {
  @Test func `a connector and its records survive a crash`() throws {
    let fixture = try EngineFixture()
    let stream = try fixture.stream("users")
    let made = try fixture.connector("items", ["users", "users"])
    #expect(made.spec.streams == [.init(name: "users", incarnation: stream.incarnation)])
    try fixture.append("1", to: made.journal)
    try fixture.append("\"started\"", to: made.log.shards[0])

    let later = try fixture.crashed()
    let found = try #require(later.engine.connector(named: "items"))
    #expect(found.document == made.document && found.version == made.version)
    #expect(later.fixture.values(found.journal.id.rawValue) == ["1"])
    #expect(later.fixture.values(found.log.shards[0].id.rawValue) == ["\"started\""])
    #expect(later.engine.connectors(prefix: "it", after: nil, limit: 9).map(\.name) == ["items"])
    #expect(later.engine.streams(prefix: "", after: nil, limit: 9).map(\.name) == ["users"])
    #expect(throws: CatalogError.existsDifferently(fields: ["settings"])) {
      try later.connector("items", ["users"], settings: [:])
    }
    let contents = try CatalogContents.load(later.meta)
    #expect(contents.shardNames[found.journal.id] == .checkpoints(connector: "items"))
    #expect(contents.shardNames[found.log.shards[0].id] == .log(connector: "items"))
  }

  @Test func `a stream that a connector uses can be deleted only by force`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("users")
    try fixture.subscription("s", "users")
    #expect(throws: CatalogError.noStream("orders", field: "streams.1.stream")) {
      try fixture.connector("items", ["users", "orders"])
    }
    let connector = try fixture.connector("items", ["users"])
    let users = CatalogError.inUse(
      subscriptions: StreamUsers(["s"]), connectors: StreamUsers(["items"]))
    #expect(throws: users) { try fixture.deleteStream("users") }
    try fixture.deleteStream("users", force: true)
    #expect(fixture.engine.stream(of: connector.spec.streams[0]) == nil)
  }

  @Test func `a connector stays bound to a stream's incarnation when the name is reused`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("users")
    let connector = try fixture.connector("items", ["users"])
    try fixture.deleteStream("users", force: true)
    let second = try fixture.stream("users")
    let orders = try fixture.stream("orders")
    let changed = try fixture.change(connector, ["orders", "users"])
    #expect(
      changed.spec.streams == [
        .init(name: "orders", incarnation: orders.incarnation), connector.spec.streams[0],
      ])
    #expect(changed.journal === connector.journal && changed.log === connector.log)
    #expect(fixture.engine.stream(of: changed.spec.streams[0]) === orders)
    #expect(fixture.engine.stream(of: changed.spec.streams[1]) == nil)
    // The connector does not use the recreated stream, so that stream can be deleted.
    try fixture.deleteStream("users")
    #expect(second.shards[0].isRemoved)
    #expect(throws: CatalogError.noStream("more", field: "streams.0.stream")) {
      try fixture.change(connector, ["more"])
    }
    // A stream that the connector no longer uses can be deleted.
    _ = try fixture.change(connector, [])
    try fixture.deleteStream("orders")
    #expect(throws: CatalogError.notFound) {
      try fixture.change(connector, [], incarnation: 1 << 40)
    }
  }

  @Test func `deleting a connector deletes its shards`() throws {
    let fixture = try EngineFixture()
    let connector = try fixture.connector("items", [])
    try fixture.append("1", to: connector.log.shards[0])
    let events = Box<Bool>()
    let joined: Engine.FollowOutcome = try fixture.call {
      fixture.engine.follow(
        connector.log.shards[0], from: nil, on: fixture.client,
        deliver: { if case .ended(let gone) = $0 { events.set(gone) } }, reply: $0)
    }
    guard case .following = joined else {
      Issue.record("\(joined)")
      return
    }
    let received = Box<[String]>()
    received.set([])
    fixture.engine.watchConnectors { before, now in
      received.set(received.value! + ["\(before?.name ?? "nil") \(now?.name ?? "nil")"])
    }
    try fixture.deleteConnector("items")
    #expect(events.value == true)
    for shard in connector.shards {
      #expect(throws: AppendError.gone) { try fixture.append("2", to: shard) }
    }
    let again = try fixture.connector("items", [])
    #expect(again.incarnation != connector.incarnation && again.log.shards[0].tail == .zero)
    #expect(received.value == ["items nil", "nil items"])
    #expect(throws: CatalogError.notFound) { try fixture.deleteConnector("other") }
  }

  @Test func `run epochs always increase, even across restarts`() throws {
    let fixture = try EngineFixture()
    let connector = try fixture.connector("items", [])
    var epochs: [UInt64] = []
    for life in [fixture, try fixture.crashed()] {
      for _ in 0..<3 {
        guard case .granted(let epoch) = try life.grantRun(of: connector) else {
          Issue.record("the run was rejected")
          return
        }
        epochs.append(epoch)
      }
    }
    #expect(epochs == epochs.sorted() && Set(epochs).count == 6)
    try fixture.deleteConnector("items")
    #expect(
      try fixture.grantRun(of: connector) == .refused(reason: "the connector was deleted"))
  }

  @Test func `log lines expire after a week, but checkpoints do not`() throws {
    var settings = EngineSettings()
    settings.retentionInterval = .seconds(86_400)
    let fixture = try EngineFixture(settings: settings)
    let connector = try fixture.connector("items", [])
    for shard in connector.shards { try fixture.append("1", to: shard) }
    fixture.scheduler.advance(by: .seconds(6 * 86_400))
    #expect(connector.log.shards[0].earliest == .zero)
    fixture.scheduler.advance(by: .seconds(3 * 86_400))
    #expect(connector.log.shards[0].earliest == Offset(1))
    #expect(connector.journal.earliest == .zero)
  }

  @Test func `a document keeps its stored format and round-trips`() throws {
    let document = StoredConnector(
      name: "items",
      spec: ConnectorSpec(
        streams: [.init(name: "users", incarnation: 12)], settings: ["type": "source-faker"]),
      createdAt: Timestamp(milliseconds: 6), journal: ShardID(17), log: ShardID(18))
    let text =
      #"{"created_at":6,"journal":"17","log":"18","streams":[{"name":"users","incarnation":"12"}],"#
      + #""settings":{"type":"source-faker"},"dialect":2}"#
    #expect(String(decoding: document.encoded, as: UTF8.self) == text)
    #expect(try StoredConnector(name: "items", decoding: Array(text.utf8)) == document)
    for field in ["created_at", "journal", "log", "streams", "settings", "incarnation"] {
      let without = text.replacing("\"\(field)\":", with: "\"x\(field)\":")
      #expect(throws: CatalogLoadError.self, "\(field)") {
        try StoredConnector(name: "items", decoding: Array(without.utf8))
      }
    }
  }
}
