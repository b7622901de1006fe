// Tests the `ReplicatedLogs` contract against real NATS servers.
import Engine

import NIOCore
import Synchronization
import Testing
import Wire

extension ReplicatedLogs {
  typealias Response<Value> = Result<Value, ReplicatedLogError>

  func create(_ log: ReplicatedLogName, _ settings: ReplicatedLogSettings) async -> Response<Void> {
    await response { self.create(log, settings, on: $0, reply: $1) }
  }

  func append(
    _ text: String, to subject: String, of log: ReplicatedLogName,
    if expectation: AppendExpectation = .anything, id: String, isRemoval: Bool = false
  ) async -> Response<UInt64> {
    await response {
      self.append(
        [ByteBuffer(string: text)], to: subject, of: log, if: expectation, messageID: id,
        isRemoval: isRemoval, on: $0, reply: $1)
    }
  }

  func read(
    _ log: ReplicatedLogName, subject: String? = nil, from sequence: UInt64, bytesMax: Int = 1 << 20
  ) async -> Response<[LoggedMessage]> {
    await response {
      self.read(log, subject: subject, from: sequence, bytesMax: bytesMax, on: $0, reply: $1)
    }
  }

  /// Retries unknown outcomes for a minute, because on a busy machine even healthy servers can lack a leader.
  private func response<Value: Sendable>(
    _ ask: (any Executor, @escaping Reply<Value>) -> Void
  ) async -> Response<Value> {
    let start = ContinuousClock.now
    while true {
      let response = await withCheckedContinuation { done in
        ask(SharedExecutor.one) { done.resume(returning: $0) }
      }
      guard case .failure(.undecided) = response, .now - start < .seconds(60) else {
        return response
      }
    }
  }

  func last(_ log: ReplicatedLogName, subject: String) async -> Response<LoggedMessage?> {
    await response { self.last(log, subject: subject, on: $0, reply: $1) }
  }
  func purge(_ log: ReplicatedLogName, subject: String? = nil, below sequence: UInt64) async
    -> Response<Void>
  {
    await response { self.purge(log, subject: subject, below: sequence, on: $0, reply: $1) }
  }
  func remove(_ log: ReplicatedLogName) async -> Response<Void> {
    await response { self.remove(log, on: $0, reply: $1) }
  }
  func names(prefix: String) async -> Response<[ReplicatedLogName]> {
    await response { self.names(prefix: prefix, on: $0, reply: $1) }
  }
}

/// A shared executor for tests whose replies may arrive on any thread.
enum SharedExecutor {
  static let one = ThreadExecutor(name: "answers")
}

@Suite(.needsNats, .nats) struct JetStreamLogsTests {
  private let log = ReplicatedLogName("log")

  private func withLogs(
    _ name: String, replicas: Int = 3, keepsLastOnly: Bool = false,
    _ body: (JetStreamLogs) async throws -> Void
  ) async throws {
    let logs = try await SuiteNatsCluster.cluster().logs(name, replicas: replicas)
    defer { logs.close() }
    let settings = ReplicatedLogSettings(subjects: ["log.>"], keepsLastOnly: keepsLastOnly)
    try await logs.create(log, settings).get()
    try await body(logs)
  }

  @Test func `messages are numbered in order and read back`() async throws {
    try await withLogs("order") { logs in
      for index in 1...20 as ClosedRange<UInt64> {
        let number = await logs.append(
          "\(index)", to: "log.\(index % 3)", of: log, if: .last(index - 1), id: "\(index)")
        #expect(number == .success(index))
      }
      let all = try await complete(logs, count: 20)
      #expect(all.map(\.sequence) == Array(1...20))
      #expect(all.map { String(buffer: $0.payload) } == (1...20).map { "\($0)" })
      #expect(all.map(\.subject) == (1...20).map { "log.\($0 % 3)" })
      #expect(all.map(\.messageID) == (1...20).map { "\($0)" })
      let some = try await complete(logs, subject: "log.1", from: 5, count: 5)
      #expect(some.map(\.sequence) == [7, 10, 13, 16, 19])
      #expect(try await logs.read(log, from: 21).get().isEmpty)
      #expect(try await complete(logs, from: 3, bytesMax: 1, count: 1).map(\.sequence) == [3])
    }
  }

  /// Reads until a replica returns `count` messages. Any replica may answer, including one that has
  /// not yet applied an acknowledged append or purge.
  private func complete(
    _ logs: JetStreamLogs, subject: String? = nil, from first: UInt64 = 1,
    bytesMax: Int = 64 << 20, count: Int
  ) async throws -> [LoggedMessage] {
    let start = ContinuousClock.now
    while true {
      let messages = try await logs.read(log, subject: subject, from: first, bytesMax: bytesMax)
        .get()
      if messages.count == count { return messages }
      try #require(.now - start < .seconds(120), "The log returns \(messages.map(\.sequence)).")
    }
  }

  @Test func `append preconditions are enforced`() async throws {
    try await withLogs("fence") { logs in
      #expect(await logs.append("a", to: "log.a", of: log, if: .last(0), id: "1") == .success(1))
      #expect(
        await logs.append("b", to: "log.b", of: log, if: .last(0), id: "2")
          == .failure(.sequenceMoved))
      #expect(
        await logs.append("b", to: "log.b", of: log, if: .lastOfSubject(0), id: "3") == .success(2))
      #expect(
        await logs.append("b", to: "log.b", of: log, if: .lastOfSubject(1), id: "4")
          == .failure(.sequenceMoved))
      #expect(
        await logs.append("b", to: "log.b", of: log, if: .lastOfSubject(2), id: "5") == .success(3))
      // A retry is deduplicated, even if its precondition no longer holds.
      #expect(await logs.append("a", to: "log.a", of: log, if: .last(0), id: "1") == .success(1))
      let all = try await complete(logs, count: 3)
      #expect(all.count == 3)
    }
  }

  @Test func `reading the last message of a subject, tombstones and purges`() async throws {
    try await withLogs("last") { logs in
      #expect(try await logs.last(log, subject: "log.a").get() == nil)
      for index in 1...6 {
        _ = try await logs.append(
          "\(index)", to: "log.\(index % 2)", of: log, id: "\(index)", isRemoval: index == 6
        ).get()
      }
      let last = try #require(try await logs.last(log, subject: "log.0").get())
      #expect(last.sequence == 6 && last.isRemoval && last.messageID == "6")
      #expect(String(buffer: last.payload) == "6" && last.subject == "log.0")
      try await logs.purge(log, subject: "log.1", below: 4).get()
      #expect(try await complete(logs, count: 4).map(\.sequence) == [2, 4, 5, 6])
      try await logs.purge(log, below: 0).get()
      try await logs.purge(log, below: 6).get()
      #expect(try await complete(logs, count: 1).map(\.sequence) == [6])
    }
  }

  @Test func `logs can be created, listed and removed`() async throws {
    try await withLogs("names") { logs in
      let other = ReplicatedLogName("other")
      #expect(await logs.append("x", to: "other", of: other, id: "1") == .failure(.noLog))
      #expect(await logs.read(other, from: 1).map { $0.count } == .failure(.noLog))
      for _ in 0..<2 {
        try await logs.create(other, ReplicatedLogSettings(subjects: ["other"])).get()
      }
      #expect(try await logs.names(prefix: "o").get() == [other])
      #expect(Set(try await logs.names(prefix: "").get()).isSuperset(of: [other, log]))
      for _ in 0..<2 { try await logs.remove(other).get() }
      #expect(try await logs.names(prefix: "o").get() == [])
    }
  }

  @Test func `a message may be as large as a frame`() async throws {
    try await withLogs("large") { logs in
      let large = String(repeating: "x", count: 7 << 20)
      #expect(await logs.append(large, to: "log.a", of: log, id: "1") == .success(1))
      #expect(await logs.append(large, to: "log.a", of: log, id: "2") == .success(2))
      let messages = try await complete(logs, count: 2)
      #expect(messages.allSatisfy { $0.payload == ByteBuffer(string: large) })
      guard
        case .failure(.refused) = await logs.append(large + large, to: "log.a", of: log, id: "3")
      else {
        Issue.record("14 MiB were accepted")
        return
      }
    }
  }

  /// Appends five messages to two subjects in turn, and returns the sequence numbers of a new watch.
  private func watchAfterFiveMessages(_ logs: JetStreamLogs) async throws -> AsyncStream<UInt64> {
    for index in 1...5 {
      _ = try await logs.append("\(index)", to: "log.\(index % 2)", of: log, id: "\(index)").get()
    }
    let (numbers, received) = AsyncStream.makeStream(of: UInt64.self)
    logs.watch(log, on: SharedExecutor.one) { received.yield($0.sequence) }
    return numbers
  }

  @Test func `a watch starts with the last message of each subject`() async throws {
    try await withLogs("watch-start", replicas: 1) { logs in
      var numbers = try await watchAfterFiveMessages(logs).makeAsyncIterator()
      #expect(await numbers.next() == 4)
      #expect(await numbers.next() == 5)
    }
  }

  @Test func `a watch of a replicated log delivers messages in order without gaps`() async throws {
    try await withLogs("watch", keepsLastOnly: true) { logs in
      // NATS may place the consumer on a replica that lags, and that still has messages 1 to 3.
      var numbers = try await watchAfterFiveMessages(logs).drop { $0 < 4 }.makeAsyncIterator()
      #expect(await numbers.next() == 4)
      try await withThrowingTaskGroup { group in
        for index in 6...2500 {
          group.addTask {
            _ = try await logs.append("", to: "log.\(index)", of: log, id: "\(index)").get()
          }
        }
        try await group.waitForAll()
      }
      for expected in 5...2500 as ClosedRange<UInt64> {
        let number = await numbers.next()
        try #require(number == expected)
      }
    }
  }
}
