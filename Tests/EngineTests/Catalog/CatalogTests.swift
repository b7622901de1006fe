// Tests the catalog: serialized changes, streams that are in use, store failures and stored documents.
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage
@testable import StorageJetStream

private let key = SigningSecret("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")!

/// An Engine on an in-memory log store and metadata store.
private final class CatalogFixture {
  let fixture: StoreFixture
  let meta = MemoryMeta()
  let executor: TestExecutor
  let engine: Engine
  let changes = Box<[String]>()

  var catalog: Catalog { engine.catalog }

  init(_ limits: CatalogLimits = CatalogLimits()) throws {
    var settings = EngineSettings()
    settings.catalogLimits = limits
    let opened = try EngineFixture(lanes: 2, meta: meta, settings: settings)
    (fixture, executor, engine) = (opened.fixture, opened.client, opened.engine)
    changes.set([])
    engine.watchSubscriptions { [changes] change in
      let line =
        switch change {
        case .created(let subscription): "created \(subscription.name)"
        case .changed(let subscription): "changed \(subscription.name)"
        case .deleted(let subscription): "deleted \(subscription.name)"
        }
      changes.set((changes.value ?? []) + [line])
    }
  }

  /// Starts a call and runs all ready jobs. The box receives the result when the call completes.
  func begin<Value>(
    _ call: (@escaping Catalog.Reply<Value>) -> Void
  ) -> Box<Result<Value, CatalogError>> {
    let answer = Box<Result<Value, CatalogError>>()
    fixture.scheduler.on(executor) { call { answer.set($0) } }
    return answer
  }

  func release() { fixture.scheduler.on(executor) { meta.release() } }

  func makeStream(_ name: String, shards: Int = 1) throws -> Stream {
    var fields = StreamFields()
    fields.shardCount = .set(shards)
    let answer = begin {
      engine.ensureStream(name, fields, createOnly: true, on: executor, reply: $0)
    }
    guard case .created(let stream) = try #require(answer.value).get() else {
      throw CatalogError.alreadyExists
    }
    return stream
  }

  func beginSubscription(
    _ name: String, _ stream: String, _ change: (inout SubscriptionFields) -> Void = { _ in }
  ) -> Box<Result<Engine.SubscriptionOutcome, CatalogError>> {
    var fields = SubscriptionFields()
    fields.stream = .set(stream)
    change(&fields)
    return begin {
      engine.ensureSubscription(
        name, fields, createOnly: false, freshSecret: key, on: executor, reply: $0)
    }
  }

  func beginDeletion(of stream: String, force: Bool = false) -> Box<Result<Void, CatalogError>> {
    begin {
      engine.deleteStream(stream, ifRevision: nil, force: force, on: executor, reply: $0)
    }
  }
}

extension Box where Value == Result<Engine.SubscriptionOutcome, CatalogError> {
  /// A short description of the result, for comparisons.
  fileprivate var word: String {
    switch value {
    case nil: "pending"
    case .success(.created): "created"
    case .success(.exists): "exists"
    case .failure(let error): "\(error)"
    }
  }
}

extension Box where Value == Result<Void, CatalogError> {
  fileprivate var word: String {
    switch value {
    case nil: "pending"
    case .success: "done"
    case .failure(.inUse(let subscriptions, let connectors)):
      "used by \(subscriptions.names + connectors.names)"
    case .failure(let error): "\(error)"
    }
  }
}

struct CatalogTests {
  @Test func `changes of one name are serialized, and each sees the previous result`() throws {
    let fixture = try CatalogFixture()
    _ = try fixture.makeStream("orders")
    fixture.meta.plan("subscriptions", .isHeld)
    let first = fixture.beginSubscription("s", "orders")
    let second = fixture.beginSubscription("s", "orders")
    let other = fixture.beginSubscription("t", "orders")
    #expect((first.word, second.word, other.word) == ("pending", "pending", "created"))
    fixture.release()
    #expect((first.word, second.word) == ("created", "exists"))
    #expect(fixture.changes.value == ["created t", "created s"])
  }

  @Test func `catching up loads another node's stream even after an earlier reload failed`()
    throws
  {
    let fixture = try CatalogFixture()
    let known = try fixture.makeStream("known").document
    let others = StoredStream(
      name: "other", spec: known.spec, createdAt: known.createdAt, shards: [ShardID(99)])
    let (catalog, executor, bucket) = (fixture.catalog, fixture.executor, StoredStream.bucket)
    func ask() -> Box<CatalogError?> {
      let answer = Box<CatalogError?>()
      fixture.fixture.scheduler.on(executor) { catalog.catchUp(on: executor) { answer.set($0) } }
      return answer
    }
    fixture.fixture.scheduler.on(executor) {
      fixture.meta.put(bucket, "other", others.encoded, if: .absent, on: executor) { _ in }
    }
    fixture.meta.setUnreadable(true)
    fixture.fixture.scheduler.on(executor) {
      let news = MetaChange(key: "other", value: others.encoded, revision: Revision(1000))
      catalog.streams.handleChange(news, on: executor)
    }
    #expect(ask().value == .some(.unreadable(.failed("unreadable"))))
    #expect(catalog.streams.entry(named: "other") == nil)
    fixture.meta.setUnreadable(false)
    #expect(ask().value == .some(nil))
    #expect(catalog.streams.entry(named: "other")?.document == others)
  }

  @Test func `a log with an unallocated shard ID is detected as another catalog's`() {
    let logs = ["meta", "shard_1", "shard_1000"].map { ReplicatedLogName($0) }
    var contents = CatalogContents()
    #expect(contents.stranger(among: [logs[0]]) == nil, "a first start")
    #expect(contents.stranger(among: logs) == logs[1])
    contents.shardIDs = ShardIDBlock(next: 1001, end: 1001, revision: Revision(1))
    #expect(contents.stranger(among: logs) == nil, "it may be a deleted stream's")
    contents.shardIDs = ShardIDBlock(next: 1000, end: 1000, revision: Revision(1))
    #expect(contents.stranger(among: logs) == logs[2])
  }

  @Test func `a stream that another node creates and immediately deletes is not cached`() throws {
    let fixture = try CatalogFixture()
    let known = try fixture.makeStream("known").document
    let brief = StoredStream(
      name: "brief", spec: known.spec, createdAt: known.createdAt, shards: [ShardID(99)])
    let (meta, streams, executor) = (fixture.meta, fixture.catalog.streams, fixture.executor)
    fixture.fixture.scheduler.on(executor) {
      let bucket = StoredStream.bucket
      meta.put(bucket, "brief", brief.encoded, if: .absent, on: executor) { _ in }
      let made = MetaChange(key: "brief", value: brief.encoded, revision: Revision(1000))
      streams.handleChange(made, on: executor)
      // The reload is still in flight when the entry is deleted.
      meta.delete(bucket, "brief", if: .always, on: executor) { _ in }
      streams.handleChange(
        MetaChange(key: "brief", value: nil, revision: Revision(1001)), on: executor)
    }
    #expect(streams.entry(named: "brief") == nil)
  }

  @Test func `a stream cannot be deleted while a subscription to it is being created`() throws {
    let fixture = try CatalogFixture()
    _ = try fixture.makeStream("orders")
    _ = try fixture.makeStream("dead")
    fixture.meta.plan("subscriptions", .isHeld)
    let made = fixture.beginSubscription("s", "orders") { $0.deadLetter = .set("dead") }
    for stream in ["orders", "dead"] {
      #expect(fixture.beginDeletion(of: stream).word == "used by [\"s\"]")
    }
    fixture.release()
    #expect(made.word == "created")
    #expect(fixture.beginDeletion(of: "dead").word == "used by [\"s\"]")
  }

  @Test func `a stream that is being deleted rejects new subscriptions`() throws {
    let fixture = try CatalogFixture()
    _ = try fixture.makeStream("orders")
    fixture.meta.plan("streams", .isHeld)
    let deleted = fixture.beginDeletion(of: "orders")
    let made = fixture.beginSubscription("s", "orders")
    #expect((deleted.word, made.word) == ("pending", "pending"))
    fixture.release()
    #expect(deleted.word == "done")
    #expect(made.word == "\(CatalogError.noStream("orders", field: "stream"))")
  }

  @Test(arguments: [false, true])
  func `a failed subscription releases its claim on the stream`(isUndecided: Bool) throws {
    let fixture = try CatalogFixture()
    _ = try fixture.makeStream("orders")
    fixture.meta.plan("subscriptions", isUndecided ? .isUndecided(kept: false) : .fails)
    let made = fixture.beginSubscription("s", "orders")
    guard case .failure(.failed("planned", applied: .no)) = made.value else {
      Issue.record("\(made.word)")
      return
    }
    #expect(fixture.catalog.subscriptions.entry(named: "s") == nil)
    #expect(fixture.beginDeletion(of: "orders").word == "done")
  }

  @Test func `a write with an unknown outcome becomes visible once the store is readable`() throws {
    let fixture = try CatalogFixture()
    _ = try fixture.makeStream("orders")
    fixture.meta.plan("subscriptions", .isUndecided(kept: true))
    #expect(fixture.beginSubscription("kept", "orders").word == "created")

    fixture.meta.plan("subscriptions", .isUndecided(kept: true))
    fixture.meta.setUnreadable(true)
    let made = fixture.beginSubscription("s", "orders")
    guard case .failure(.failed(_, applied: .maybe)) = made.value else {
      Issue.record("\(made.word)")
      return
    }
    #expect(fixture.catalog.subscriptions.entry(named: "s") == nil)
    fixture.meta.setUnreadable(false)
    #expect(fixture.beginSubscription("s", "orders").word == "exists")
    #expect(fixture.changes.value == ["created kept", "created s"])
    #expect(fixture.beginDeletion(of: "orders").word == "used by [\"kept\", \"s\"]")
  }

  @Test func `shard IDs stay unique after a counter write with an unknown outcome`() throws {
    let fixture = try CatalogFixture()
    fixture.meta.plan("counters", .isUndecided(kept: true))
    #expect(throws: CatalogError.self) { try fixture.makeStream("a") }
    var given: Set<ShardID> = []
    for number in 0..<3 {
      let stream = try fixture.makeStream("s\(number)", shards: 600)
      for shard in stream.shards { #expect(given.insert(shard.id).inserted) }
    }
    let contents = try CatalogContents.load(fixture.meta)
    #expect(given.allSatisfy { $0 < contents.shardsBelow })
  }

  @Test func `a token is distrusted from a failed reload until a reload succeeds`() throws {
    let fixture = try CatalogFixture()
    let (engine, executor, scheduler) = (
      fixture.engine, fixture.executor, fixture.fixture.scheduler
    )
    var fields = TokenFields()
    fields.scopes = .set(try #require(Scopes("admin")))
    _ = fixture.begin { [fields] in
      engine.ensureToken(
        "root", fields, createOnly: true, hash: TokenSecret.hash(of: "secret"), on: executor,
        reply: $0)
    }
    let token = try #require(engine.token(named: "root"))
    #expect(!token.mayBeOutdated)

    fixture.meta.setUnreadable(true)
    scheduler.on(executor) {
      engine.answer(CatalogNotification(.token, "root").message, on: executor) { _ in }
    }
    #expect(token.mayBeOutdated)

    fixture.meta.setUnreadable(false)
    scheduler.advance(by: .seconds(2))
    #expect(token.isCurrent && !token.mayBeOutdated)
  }

  @Test func `an inbox is distrusted from a failed reload until its new secret is loaded`() throws {
    let fixture = try CatalogFixture()
    let (engine, executor, scheduler) = (
      fixture.engine, fixture.executor, fixture.fixture.scheduler
    )
    _ = try fixture.makeStream("orders")
    let spec = InboxSpec(
      stream: "orders", settings: [:], secrets: [InboxSecret("old", createdAt: scheduler.time.now)],
      createdBy: nil)
    _ = fixture.begin {
      engine.ensureInbox(
        "shop", spec, createOnly: true, differences: { _ in [] }, on: executor, reply: $0)
    }
    let inbox = try #require(engine.inbox(named: "shop"))
    #expect(!engine.mayBeOutdated(inbox))
    #expect(
      fixture.catalog.users(of: try #require(engine.stream(named: "orders")), .inbox).count == 1)

    // Another node revokes the secret, and notifies this node with the message that version 0.2.0 also sends.
    var rotated = inbox.document
    try rotated.spec.rotate(to: "new", overlap: .zero, at: scheduler.time.now)
    scheduler.on(executor) {
      fixture.meta.put(StoredInbox.bucket, "shop", rotated.encoded, if: .always, on: executor) {
        _ in
      }
    }
    let message = CatalogNotification(.inbox, "shop").message
    fixture.meta.setUnreadable(true)
    let isOutdatedAtResponse = Box<Bool>()
    scheduler.on(executor) {
      engine.answer(message, on: executor) { _ in
        isOutdatedAtResponse.set(engine.mayBeOutdated(inbox))
      }
    }
    #expect(isOutdatedAtResponse.value == true)

    fixture.meta.setUnreadable(false)
    scheduler.advance(by: .seconds(2))
    let loaded = try #require(engine.inbox(named: "shop"))
    #expect(loaded.spec.secrets.map(\.text) == ["new"])
    #expect(!engine.mayBeOutdated(loaded))
    #expect(
      fixture.beginDeletion(of: "orders").word == "done", "an inbox does not protect its stream")
  }

  @Test func `the subscription limit is enforced`() throws {
    var limits = CatalogLimits()
    limits.subscriptionsMax = 2
    let fixture = try CatalogFixture(limits)
    _ = try fixture.makeStream("orders")
    #expect(fixture.beginSubscription("a", "orders").word == "created")
    #expect(fixture.beginSubscription("b", "orders").word == "created")
    guard case .failure(.limit) = fixture.beginSubscription("c", "orders").value else {
      Issue.record("a third subscription was created")
      return
    }
    #expect(fixture.beginSubscription("b", "orders").word == "exists")
  }

  @Test func `a restart finds subscriptions, and their journals are live shards`() throws {
    let fixture = try CatalogFixture()
    let stream = try fixture.makeStream("orders", shards: 2)
    #expect(fixture.beginSubscription("s", "orders").word == "created")
    let made = try #require(fixture.catalog.subscriptions.entry(named: "s"))
    let contents = try CatalogContents.load(fixture.meta)
    #expect(contents.liveShards == Set(stream.shards.map(\.id) + [made.journal.id]))
    #expect(contents.shardNames[made.journal.id] == .journal(subscription: "s"))
    #expect(contents.shardNames[stream.shards[1].id] == .shard(stream: "orders", index: 1))
    let catalog = Catalog(
      contents, meta: fixture.meta, maker: ShardFactory(log: fixture.fixture.store),
      index: nil, time: fixture.fixture.scheduler.time, limits: CatalogLimits(),
      streamRemoved: { _ in },
      subscriptionChanged: { _, _ in Issue.record("nothing changed") },
      connectorChanged: { _, _ in })
    let found = try #require(catalog.subscriptions.entry(named: "s"))
    #expect(found.document == made.document)
    #expect(found.revision == made.revision)
    #expect(catalog.source(of: found)?.incarnation == stream.incarnation)
    #expect(
      catalog.ledger.users(of: "orders", .subscription, prefix: "", after: nil, limit: 9) == ["s"])
    #expect(catalog.ledger.shardCount == 2)
  }

  @Test func `names are listed by prefix, after a name`() {
    let list = NameList(["b.2", "a", "b.1", "c", "b"])
    #expect(list.page(prefix: "b.", after: nil, limit: 9) == ["b.1", "b.2"])
    #expect(list.page(prefix: "b", after: "b.1", limit: 9) == ["b.2"])
    #expect(list.page(prefix: "b", after: "a", limit: 2) == ["b", "b.1"])
    #expect(list.page(prefix: "", after: "c", limit: 9).isEmpty)
    #expect(list.page(prefix: "d", after: nil, limit: 9).isEmpty)
  }
}

struct StoredSubscriptionTests {
  private static let full: StoredSubscription = {
    var spec = SubscriptionSpec(
      stream: "orders", streamIncarnation: 12, start: .time(Timestamp(milliseconds: 5)),
      startPlaces: [Offset(3), .zero])
    spec.ordering = .shard
    spec.ackDeadline = .milliseconds(1500)
    spec.maxInFlight = 7
    spec.maxDeliveries = 3
    spec.backoff = [.zero, .seconds(2)]
    spec.deadLetter = "orders.dead"
    var webhook = WebhookSpec(
      url: "https://svc.example/hook?a=\"b\"",
      secrets: [
        WebhookSecret(key: key, createdAt: Timestamp(milliseconds: 9)),
        WebhookSecret(
          key: key, createdAt: Timestamp(milliseconds: 8), expiresAt: Timestamp(milliseconds: 99)),
      ])
    webhook.format = .batch
    webhook.timeout = .seconds(3)
    webhook.concurrency = 4
    webhook.rateLimit = 100
    webhook.batchRecordsMax = 50
    webhook.batchLinger = .zero
    webhook.retry = [.seconds(1)]
    webhook.disableAfter = nil
    webhook.headers = ["x-env": "prod"]
    spec.delivery = .webhook(webhook)
    spec.state = .disabled(reason: "410", at: Timestamp(milliseconds: 77))
    return StoredSubscription(
      name: "s", spec: spec, createdAt: Timestamp(milliseconds: 6), journal: ShardID(17))
  }()

  /// Documents as version 1 wrote them, which must always remain readable.
  private static let stored = [
    (
      full,
      #"{"created_at":6,"journal":"17","stream":"orders","stream_incarnation":"12","#
        + #""start":"@1970-01-01T00:00:00.005Z","start_places":["3","0"],"ordering":"shard","#
        + #""ack_deadline_ms":1500,"max_in_flight":7,"max_deliveries":3,"backoff_ms":[0,2000],"#
        + #""dead_letter":"orders.dead","webhook":{"url":"https://svc.example/hook?a=\"b\"","#
        + #""format":"batch","secrets":[{"secret":"whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw","#
        + #""created_at":9,"expires_at":null},{"secret":"whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw","#
        + #""created_at":8,"expires_at":99}],"timeout_ms":3000,"concurrency":4,"rate_limit":100,"#
        + #""batch_records_max":50,"batch_linger_ms":0,"retry_ms":[1000],"disable_after_ms":null,"#
        + #""headers":{"x-env":"prod"}},"state":{"disabled":"410","at":77}}"#
    ),
    (
      StoredSubscription(
        name: "s",
        spec: SubscriptionSpec(
          stream: "o", streamIncarnation: 1, start: .tail, startPlaces: [Offset(1)]),
        createdAt: Timestamp(milliseconds: 6), journal: ShardID(17)),
      #"{"created_at":6,"journal":"17","stream":"o","stream_incarnation":"1","start":"tail","#
        + #""start_places":["1"],"ordering":"key","ack_deadline_ms":30000,"max_in_flight":1000,"#
        + #""max_deliveries":16,"backoff_ms":[1000,5000,30000],"dead_letter":null,"webhook":null,"#
        + #""state":"active"}"#
    ),
  ]

  @Test func `documents keep their stored format and round-trip`() throws {
    for (document, text) in Self.stored {
      #expect(String(decoding: document.encoded, as: UTF8.self) == text)
      #expect(try StoredSubscription(name: "s", decoding: Array(text.utf8)) == document)
    }
  }

  @Test func `an unknown field is ignored and a missing field is corruption`() throws {
    let text = Self.stored[1].1
    let later = text.replacing("{\"created_at\"", with: "{\"color\":\"red\",\"created_at\"")
    #expect(
      try StoredSubscription(name: "s", decoding: Array(later.utf8)) == Self.stored[1].0)
    for field in ["journal", "stream", "start_places", "ordering", "backoff_ms", "state"] {
      let without = text.replacing("\"\(field)\":", with: "\"x\(field)\":")
      #expect(throws: CatalogLoadError.self, "\(field)") {
        try StoredSubscription(name: "s", decoding: Array(without.utf8))
      }
    }
  }
}
