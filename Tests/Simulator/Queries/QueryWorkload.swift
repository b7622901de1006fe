// Appends numbers, pauses, resets and reads queries, and checks that each number has its effect exactly once.
//
// The same workload runs on a single server and on a cluster, so any request can be lost with its process.
import Engine
import IO
import NIOCore
import Wire

final class QueryWorkload {
  private static let invariant = "a query's output is neither lost nor repeated"
  private static let outputs = ["copy.out", "copy.dead", "windows.out", "windows.dead"]
  private static let streams = [ModelStatement.input, ModelStatement.totals.rawValue] + outputs

  /// A planted bug: a worker writes each step to the state file before the journal has it.
  let commitsEarly: Bool
  /// Whether to stop injecting faults and appending.
  var isWindingDown = false

  private let world: World
  private let shardCount: Int
  private var random: Random
  private var files: [String: SimStateFiles] = [:]
  private var nextNumber = 1
  private var acknowledged = 0
  /// When the last request that changes the catalog or reads rows was sent.
  private var requestedAt: Int64?
  /// The offset up to which each shard has been read.
  private var positions: [ShardID: Offset] = [:]
  private var inputs: Set<Int> = []
  /// The numbers in the output and dead-letter streams of each query.
  private var results: [ModelStatement: Set<Int>] = [:]
  /// The rows that the view's changes add up to, after each number of changes.
  private var history: [[String: [Int]]] = [[:]]
  /// Rows that were read before their changes were.
  private var unchecked: [ViewRows] = []
  private var lastFreshRows: [String: [Int]]?

  init(_ world: World, seed: UInt64, commitsEarly: Bool) {
    self.world = world
    self.commitsEarly = commitsEarly
    random = Random(seed: seed)
    shardCount = 1 + random.below(2)
  }

  func drawRandom() -> Random { Random(seed: random.next()) }

  /// Returns the files that a starting process finds. A request may have been lost with the previous process.
  func restart(_ machine: String) -> SimStateFiles {
    requestedAt = nil
    let found = files[machine] ?? SimStateFiles()
    found.restart(&random)
    files[machine] = found
    return found
  }

  /// The number of input records whose results have been checked.
  var checkedRecords: Int { inputs.count }

  private var expectedRows: [String: [Int]] {
    Dictionary(grouping: inputs, by: ModelStatement.group).mapValues {
      [$0.count, $0.reduce(0, +)]
    }
  }

  var isSettled: Bool {
    inputs.count >= acknowledged && unchecked.isEmpty && history.last == expectedRows
      && lastFreshRows == expectedRows
      && [.copy, .windows].allSatisfy { results[$0, default: []] == inputs }
  }

  var waitsFor: String {
    let missing = [ModelStatement.copy, .windows].map {
      inputs.subtracting(results[$0] ?? []).sorted()
    }
    let rows = [history.last ?? [:], lastFreshRows ?? [:], expectedRows].map {
      $0.sorted { $0.key < $1.key }
    }
    return "the results of \(missing); changes \(rows[0]) and rows \(rows[1]) to be \(rows[2])"
  }

  private func reply<Value>(_ body: @escaping (Value) -> Void) -> @Sendable (Value) -> Void {
    let body = Held(body)
    return { body.value($0) }
  }

  /// Performs one action. Call it on `executor`.
  func act(on host: QueryHost, _ executor: SimExecutor) {
    let engine = host.engine
    let name = Self.streams[random.below(Self.streams.count)]
    if let stream = engine.stream(named: name), isWindingDown || random.oneIn(4) {
      read(stream, stream.shards[random.below(stream.shards.count)], engine, executor)
    }
    if !isWindingDown, let input = engine.stream(named: ModelStatement.input), random.oneIn(2) {
      append(to: input.shards[random.below(shardCount)], engine, executor)
    }
    guard requestedAt.map({ world.nanoseconds - $0 > 100_000_000 }) ?? true else { return }
    requestedAt = world.nanoseconds
    if let missing = [ModelStatement.input, "copy.out"].first(where: {
      engine.stream(named: $0) == nil
    }) {
      var fields = StreamFields()
      fields.shardCount = .set(shardCount)
      return engine.ensureStream(
        missing, fields, createOnly: false, on: executor, reply: finished())
    }
    var queries: [ContinuousQuery] = []
    for statement in ModelStatement.allCases {
      let kind: ContinuousQuery.Kind = statement == .totals ? .view : .query
      guard let query = engine.query(kind, named: statement.rawValue) else {
        return create(kind, statement, host, executor)
      }
      queries.append(query)
    }
    control(queries, host, executor)
  }

  private func finished<Value>() -> @Sendable (Value) -> Void {
    reply { _ in self.requestedAt = nil }
  }

  private func create(
    _ kind: ContinuousQuery.Kind, _ statement: ModelStatement, _ host: QueryHost,
    _ executor: SimExecutor
  ) {
    let name = statement.rawValue
    var body: JSONObject = ["sql": .string(name)]
    if kind == .query {
      body["into"] = "\(name).out"
      body["dead_letter"] = ["stream": "\(name).dead"]
    }
    if statement == .windows { (body["lateness"], body["idle"]) = ("5ms", "15ms") }
    guard let settings = try? QuerySettings(.object(body), kind: kind) else {
      preconditionFailure("invalid settings")
    }
    host.queries.ensure(
      kind, name, settings, statement.plan, createOnly: false, on: executor, reply: finished())
  }

  private func append(to shard: Shard, _ engine: Engine, _ executor: SimExecutor) {
    var builder = FrameBuilder(valuesBytesHint: 64)
    let count = 1 + random.below(4)
    for number in nextNumber..<nextNumber + count {
      Array("\(number)".utf8).withUnsafeBytes { builder.appendPlain($0) }
    }
    nextNumber += count
    engine.append(
      builder.finish(), to: shard, if: .none, on: executor,
      reply: reply { if case .success = $0 { self.acknowledged += count } })
  }

  private func control(_ queries: [ContinuousQuery], _ host: QueryHost, _ executor: SimExecutor) {
    for query in queries {
      guard let status = host.queries.localStatus(of: query), status.state == .failed else {
        continue
      }
      world.violate(
        "a query fails only for a reason", "\(query.name): \(status.lastError?.message ?? "")")
    }
    if let paused = queries.first(where: \.spec.isPaused) {
      host.queries.resume(paused, skip: false, on: executor, reply: finished())
    } else if !isWindingDown, random.oneIn(15) {
      let query = queries[random.below(queries.count)]
      host.engine.setPaused(true, of: query, ifRevision: nil, on: executor, reply: finished())
    } else if !isWindingDown, random.oneIn(40) {
      world.note("resets the view")
      host.queries.reset(queries[0], ifRevision: nil, on: executor, reply: finished())
    } else {
      readRows(of: queries[0], host, executor)
    }
  }

  // MARK: Checks

  private func readRows(of view: ContinuousQuery, _ host: QueryHost, _ executor: SimExecutor) {
    let (isFresh, least) = (isWindingDown || random.oneIn(2), acknowledged)
    let request = RowsRequest(.page(after: nil, rowsMax: 100, bytesMax: 1 << 20))
    host.queries.rows(
      of: view, request, fresh: isFresh, on: executor,
      reply: reply { [self] result in
        requestedAt = nil
        guard case .success(let page) = result else { return }
        unchecked.append(page)
        checkRows()
        guard isFresh else { return }
        lastFreshRows = Self.rows(page)
        let count = Self.rows(page).values.reduce(0) { $0 + $1[0] }
        checkBound(count, host.engine, executor)
        if count < least {
          world.violate("fresh rows include every append", "\(count) of \(least)")
        }
      })
  }

  /// Checks that a view has not counted more records than its input has.
  private func checkBound(_ count: Int, _ engine: Engine, _ executor: SimExecutor) {
    guard let shards = engine.stream(named: ModelStatement.input)?.shards else { return }
    engine.refresh(
      shards, on: executor,
      then: reply { [self] error in
        let stored = shards.reduce(0) { $0 + $1.tail.distance(from: .zero) }
        guard error == nil, count > stored else { return }
        world.violate(Self.invariant, "the view has counted \(count) of \(stored) records")
      })
  }

  private static func rows(_ page: ViewRows) -> [String: [Int]] {
    Dictionary(
      uniqueKeysWithValues: page.rows.map {
        (String(buffer: $0.key ?? ByteBuffer()), [Int](document: $0.value) ?? [])
      })
  }

  private func checkRows() {
    unchecked.removeAll { page in
      guard page.changes.rawValue < history.count else { return false }
      if history[Int(page.changes.rawValue)] != Self.rows(page) {
        world.violate(
          "a view's changes add up to its rows", "at \(page.changes): \(Self.rows(page))")
      }
      return true
    }
  }

  private func read(_ stream: Stream, _ shard: Shard, _ engine: Engine, _ executor: SimExecutor) {
    let from = positions[shard.id] ?? .zero
    engine.read(
      shard, from: from, bytesMax: 20_000, on: executor,
      reply: reply { [self] outcome in
        guard case .frames(let chunk) = outcome, positions[shard.id] ?? .zero == from else {
          return
        }
        positions[shard.id] = chunk.end
        chunk.forEachRecord(from: from) { record in
          take(record, from: stream.name)
          return true
        }
        checkRows()
      })
  }

  private func take(_ record: RecordView, from stream: String) {
    let value = ByteBuffer(bytes: record.value)
    guard stream != ModelStatement.totals.rawValue else {
      let key = record.key.map { String(decoding: $0, as: UTF8.self) } ?? ""
      var rows = history[history.count - 1]
      let row = [Int](document: value)
      // A row's count grows with each change, until a reset removes the row once.
      if row.map({ $0[0] <= rows[key]?[0] ?? 0 }) ?? (rows[key] == nil) {
        world.violate(Self.invariant, "\(key) changes from \(rows[key] ?? []) to \(row ?? [])")
      }
      rows[key] = row
      return history.append(rows)
    }
    let number = Int(String(buffer: value)) ?? -1
    guard stream != ModelStatement.input else {
      inputs.insert(number)
      return
    }
    if !results[stream.hasPrefix("copy") ? .copy : .windows, default: []].insert(number).inserted {
      world.violate(Self.invariant, "\(stream) repeats \(number) at offset \(record.offset)")
    }
  }
}
