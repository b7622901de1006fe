// A complete Engine on an in-memory store, which a test runs step by step and can crash and reopen.
import NIOCore
import Synchronization
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage
@testable import StorageEmbedded

final class EngineFixture {
  let meta: MemoryMeta
  private(set) var fixture: StoreFixture
  private(set) var engine: Engine!
  private let lanes: Int
  private let settings: EngineSettings
  private let change: (inout StoreOptions) -> Void

  var scheduler: TestScheduler { fixture.scheduler }
  var disk: MemoryDisk { fixture.disk }
  /// The executor that callers run on. It is not one of the store's lanes.
  private(set) var client: TestExecutor!

  /// One record as a consumer receives it.
  struct Message: Equatable, Sendable {
    var shard: Int
    var offset: UInt64
    var value: String
    var key: String?
    var delivery: Int
    var ackID: AckID
  }

  init(
    lanes: Int = 1, fixture: StoreFixture = StoreFixture(), meta: MemoryMeta = MemoryMeta(),
    settings: EngineSettings = EngineSettings(),
    _ change: @escaping (inout StoreOptions) -> Void = { _ in }
  ) throws {
    self.lanes = lanes
    self.fixture = fixture
    self.meta = meta
    self.settings = settings
    self.change = change
    try open()
  }

  private func open() throws {
    let contents = try CatalogContents.load(meta)
    try fixture.open(lanes: lanes, liveShards: contents.liveShards) { options in
      options.walFileBytes = 256 << 10
      options.groupBytesMax = 64 << 10
      options.stagedBytesMax = 1 << 20
      options.cacheBytes = 1 << 20
      change(&options)
    }
    client = scheduler.executor("client")
    let opened = Box<Result<Engine, CatalogError>>()
    let executors = (0..<lanes).map { fixture.executor(of: UInt64($0)) }
    scheduler.on(client) {
      Engine.open(
        contents, meta: meta, log: fixture.store, time: scheduler.time, lanes: executors,
        settings: settings, on: client
      ) { opened.set($0) }
    }
    engine = try #require(opened.value).get()
  }

  /// Returns a new Engine that has recovered from the state that `kill -9` would leave now.
  func crashed() throws -> EngineFixture {
    try EngineFixture(
      lanes: lanes, fixture: fixture.crashed(), meta: meta, settings: settings, change)
  }

  /// Starts a call, runs all ready jobs and returns the call's result.
  func call<Value: Sendable>(_ body: (@escaping @Sendable (Value) -> Void) -> Void) throws -> Value
  {
    let box = Box<Value>()
    scheduler.on(client) { body { box.set($0) } }
    return try #require(box.value, "the call did not complete")
  }

  /// Starts a call and runs all ready jobs. The box receives the result when the call completes.
  func begin<Value: Sendable>(
    _ body: (@escaping @Sendable (Value) -> Void) -> Void
  ) -> Box<Value> {
    let box = Box<Value>()
    scheduler.on(client) { body { box.set($0) } }
    return box
  }

  // MARK: Streams and subscriptions

  @discardableResult
  func stream(_ name: String, shards: Int = 1) throws -> Stream {
    var fields = StreamFields()
    fields.shardCount = .set(shards)
    let outcome: Result<Engine.EnsureOutcome, CatalogError> = try call {
      engine.ensureStream(name, fields, createOnly: false, on: client, reply: $0)
    }
    switch try outcome.get() {
    case .created(let stream), .exists(let stream): return stream
    }
  }

  @discardableResult
  func subscription(
    _ name: String, _ stream: String, _ change: (inout SubscriptionFields) -> Void = { _ in }
  ) throws -> Subscription {
    var fields = SubscriptionFields()
    fields.stream = .set(stream)
    fields.backoff = .set([])
    change(&fields)
    let outcome: Result<Engine.SubscriptionOutcome, CatalogError> = try call {
      engine.ensureSubscription(
        name, fields, createOnly: false, freshSecret: .generate(), on: client, reply: $0)
    }
    switch try outcome.get() {
    case .created(let subscription), .exists(let subscription): return subscription
    }
  }

  func subscription(_ name: String) throws -> Subscription {
    try #require(engine.subscription(named: name))
  }

  func append(_ values: [String], key: String? = nil, to stream: String, shard: Int = 0) throws {
    let stream = try #require(engine.stream(named: stream))
    var builder = FrameBuilder(valuesBytesHint: 64)
    for value in values {
      var attributes = RecordAttributes()
      let (value, keyBytes) = (Array(value.utf8), Array((key ?? "").utf8))
      value.withUnsafeBytes { value in
        keyBytes.withUnsafeBytes { keyBytes in
          if key != nil { attributes.key = keyBytes }
          builder.append(value, attributes)
        }
      }
    }
    let draft = builder.finish()
    let result: Result<Appended, AppendError> = try call {
      engine.append(draft, to: stream.shards[shard], if: .none, on: client, reply: $0)
    }
    _ = try result.get()
  }

  func trim(_ stream: String, shard: Int = 0, before: UInt64) throws {
    let stream = try #require(engine.stream(named: stream))
    let result: Result<Offset, AppendError> = try call {
      engine.trim(stream.shards[shard], before: Offset(before), on: client, reply: $0)
    }
    _ = try result.get()
  }

  /// Returns all values in one shard of a stream.
  func values(_ stream: String, shard: Int = 0) throws -> [String] {
    let stream = try #require(engine.stream(named: stream))
    return fixture.values(stream.shards[shard].id.rawValue)
  }

  // MARK: Consuming

  func beginPull(
    _ name: String, as consumer: String = "c", max: Int = 100, bytesMax: Int = 1 << 20,
    wait: Duration = .seconds(20)
  ) throws -> Box<Result<Pulled, SubscriptionError>> {
    let subscription = try subscription(name)
    return begin {
      engine.pull(
        subscription, consumer: consumer, max: max, bytesMax: bytesMax, wait: wait, on: client,
        reply: $0)
    }
  }

  /// Pulls the records that are available without waiting.
  func pull(
    _ name: String, as consumer: String = "c", max: Int = 100, bytesMax: Int = 1 << 20
  ) throws -> [Message] {
    let answer = try beginPull(name, as: consumer, max: max, bytesMax: bytesMax, wait: .zero)
    if answer.value == nil { scheduler.advance(by: .milliseconds(2)) }
    return try #require(answer.value, "the pull did not complete").get().messages
  }

  @discardableResult
  func settle(_ name: String, _ settlement: Settlement) throws -> [SettleStatus] {
    let subscription = try subscription(name)
    let result: Result<[SettleStatus], SubscriptionError> = try call {
      engine.settle(subscription, settlement, on: client, reply: $0)
    }
    return try result.get()
  }

  @discardableResult
  func ack(_ name: String, _ messages: [Message]) throws -> [SettleStatus] {
    try settle(name, Settlement(ack: messages.map(\.ackID)))
  }

  func status(_ name: String) throws -> SubscriptionStatus {
    let subscription = try subscription(name)
    let result: Result<SubscriptionStatus, SubscriptionError> = try call {
      engine.status(of: subscription, on: client, reply: $0)
    }
    return try result.get()
  }
}

/// A push consumer that records the events that it receives.
final class PushRecorder: Sendable {
  private let events = Mutex<[ConsumerEvent]>([])
  let attachment = Box<Result<SubscriptionAttachment, SubscriptionError>>()

  func record(_ event: ConsumerEvent) { events.withLock { $0.append(event) } }

  /// Returns the messages received since the last call.
  func messages() -> [EngineFixture.Message] {
    deliveries().flatMap(\.messages)
  }

  func deliveries() -> [Delivery] {
    events.withLock { events in
      defer {
        events.removeAll { if case .delivery = $0 { true } else { false } }
      }
      return events.compactMap { if case .delivery(let delivery) = $0 { delivery } else { nil } }
    }
  }

  var end: ConsumerEnd? {
    events.withLock { events in
      events.compactMap { if case .ended(let end) = $0 { end } else { nil } }.first
    }
  }

  func hold() throws -> SubscriptionAttachment { try #require(attachment.value).get() }
}

extension EngineFixture {
  func attach(
    _ name: String, _ kind: ConsumerOptions.Kind = .sse, share: Int? = nil,
    _ change: (inout ConsumerOptions) -> Void = { _ in }
  ) throws -> PushRecorder {
    let subscription = try subscription(name)
    var options = ConsumerOptions(name: "pushed", kind: kind, share: share, credit: 1000)
    change(&options)
    let recorder = PushRecorder()
    scheduler.on(client) {
      engine.attach(
        subscription, options, on: client, deliver: { recorder.record($0) },
        reply: { recorder.attachment.set($0) })
    }
    return recorder
  }
}

extension Pulled {
  var messages: [EngineFixture.Message] { delivery?.messages ?? [] }
}

extension Delivery {
  var messages: [EngineFixture.Message] {
    var messages: [EngineFixture.Message] = []
    for piece in pieces {
      piece.forEachRecord { record, pick in
        messages.append(
          EngineFixture.Message(
            shard: piece.shardIndex, offset: record.offset.rawValue,
            value: String(decoding: record.value, as: UTF8.self),
            key: record.key.map { String(decoding: $0, as: UTF8.self) },
            delivery: Int(pick.delivery), ackID: ackID(pick, in: piece)))
        return true
      }
    }
    return messages
  }
}
