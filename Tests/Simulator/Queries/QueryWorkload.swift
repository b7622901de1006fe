// Appends numbers, pauses, resets and reads queries, and checks that each number has its effect exactly once.
//
// Three statements read the input. One of them starts the chain `copy` → `latest` → `parities`.
// The same workload runs on a single server and on a cluster, so any request can be lost with its process.
import Engine
import IO
import NIOCore
import Wire

final class QueryWorkload {
  private static let invariant = "a query's output is neither lost nor repeated"
  private static let outputs = ["copy.out", "copy.dead", "windows.out", "windows.dead"]
  private static let views = ModelStatement.allCases.filter(\.isView)
  private static let streams = [ModelStatement.input] + views.map(\.rawValue) + outputs

  /// A planted bug: a worker writes each step to the state file before the journal has it.
  let commitsEarly: Bool
  /// Whether to stop injecting faults and appending.
  var isWindingDown = false

  private let world: World
  private let shardCount: Int
  private var random: Random
  private var files: [String: SimStateFiles] = [:]
  private var nextNumber = 1
  private var acknowledged: Set<Int> = []
  /// When the last request that changes the catalog was sent.
  private var requestedAt: Int64?
  /// When the pending read of each view was sent. Reads overlap with pauses and resets.
  private var readAt: [ModelStatement: Int64] = [:]
  /// The offset up to which each shard has been read.
  private var positions: [ShardID: Offset] = [:]
  private var inputs: Set<Int> = []
  /// The numbers in the output and dead-letter streams of each query.
  private var results: [ModelStatement: Set<Int>] = [:]
  private var histories: [ModelStatement: ViewHistory] = [:]
  private var table = TableModel()
  /// The number of resets of `latest` that were sent, and the position among them of the last one that succeeded.
  private var upstreamResets = (sent: 0, confirmed: 0)

  init(_ world: World, seed: UInt64, commitsEarly: Bool) {
    self.world = world
    self.commitsEarly = commitsEarly
    random = Random(seed: seed)
    shardCount = 1 + random.below(2)
  }

  func drawRandom() -> Random { Random(seed: random.next()) }

  /// Returns the files that a starting process finds. A request may have been lost with the previous process.
  func restart(_ machine: String) -> SimStateFiles {
    (requestedAt, readAt) = (nil, [:])
    let found = files[machine] ?? SimStateFiles()
    found.restart(&random)
    files[machine] = found
    return found
  }

  /// The number of input records whose results have been checked.
  var checkedRecords: Int { inputs.count }

  private func expectedRows(of view: ModelStatement) -> ModelRows {
    switch view {
    case .totals:
      Dictionary(grouping: inputs, by: ModelStatement.group).mapValues {
        [$0.count, $0.reduce(0, +)]
      }
    case .latest: Dictionary(grouping: table.numbers, by: ModelStatement.group)
    case .parities: Dictionary(grouping: table.numbers, by: ModelStatement.parity)
    case .copy, .windows: preconditionFailure("a query has no rows")
    }
  }

  private var unsettledViews: [ModelStatement] {
    Self.views.filter { histories[$0]?.hasSettled(at: expectedRows(of: $0)) != true }
  }

  private var hasAllResults: Bool {
    [.copy, .windows].allSatisfy { results[$0, default: []] == inputs }
      && inputs.isSuperset(of: acknowledged) && unsettledViews.isEmpty
  }

  var isSettled: Bool { table.unchecked.isEmpty && hasAllResults }

  var waitsFor: String {
    let missing = [ModelStatement.copy, .windows].map {
      inputs.subtracting(results[$0] ?? []).sorted()
    }
    let views = unsettledViews.map { view in
      let history = histories[view] ?? ViewHistory()
      return "; changes \(history.rows.text) and rows \(history.freshRows?.text ?? "unread") "
        + "of \(view) to be \(expectedRows(of: view).text)"
    }
    return "the results of \(missing)" + views.joined()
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
    if isWindingDown, hasAllResults { table.checkReads(world) }
    let view = Self.views[random.below(Self.views.count)]
    if !isPending(since: readAt[view]), !isWindingDown || unsettledViews.contains(view) {
      readRows(of: view, host, executor)
    }
    guard !isPending(since: requestedAt) else { return }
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
      let kind: ContinuousQuery.Kind = statement.isView ? .view : .query
      guard let query = engine.query(kind, named: statement.rawValue) else {
        return create(kind, statement, host, executor)
      }
      queries.append(query)
    }
    control(queries, host, executor)
  }

  /// A request counts as lost after 100 ms.
  private func isPending(since sentAt: Int64?) -> Bool {
    sentAt.map { world.nanoseconds - $0 <= 100_000_000 } ?? false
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
    let numbers = nextNumber..<nextNumber + 1 + random.below(4)
    for number in numbers {
      Array("\(number)".utf8).withUnsafeBytes { builder.appendPlain($0) }
    }
    nextNumber = numbers.upperBound
    engine.append(
      builder.finish(), to: shard, if: .none, on: executor,
      reply: reply { if case .success = $0 { self.acknowledged.formUnion(numbers) } })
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
    } else if !isWindingDown, random.oneIn(25) {
      reset(Self.views[random.below(Self.views.count)], host, executor)
    } else {
      requestedAt = nil
    }
  }

  /// A reset of `parities` seeds it from the rows that `latest` has by then.
  private func reset(_ statement: ModelStatement, _ host: QueryHost, _ executor: SimExecutor) {
    guard let view = host.engine.query(.view, named: statement.rawValue) else { return }
    world.note("resets the view \(statement)")
    if statement == .latest { upstreamResets.sent += 1 }
    host.queries.reset(
      view, ifRevision: nil, on: executor,
      reply: reply { [self, sent = upstreamResets.sent] result in
        requestedAt = nil
        if statement == .latest, case .success = result { upstreamResets.confirmed = sent }
      })
  }

  // MARK: Checks

  private func readRows(of statement: ModelStatement, _ host: QueryHost, _ executor: SimExecutor) {
    guard let view = host.engine.query(.view, named: statement.rawValue) else { return }
    readAt[statement] = world.nanoseconds
    let (isFresh, required) = (isWindingDown || random.oneIn(2), acknowledged)
    let confirmedResets = upstreamResets.confirmed
    let request = RowsRequest(.page(after: nil, rowsMax: 100, bytesMax: 1 << 20))
    host.queries.rows(
      of: view, request, fresh: isFresh, on: executor,
      reply: reply { [self] result in
        readAt[statement] = nil
        guard case .success(let page) = result else { return }
        histories[statement, default: ViewHistory()].read(page, world)
        guard isFresh, !page.hasStoppedUpstream else { return }
        let rows = ModelRows(page)
        world.note("reads fresh rows of \(statement): \(rows.text)")
        histories[statement]?.freshRows = rows
        guard statement == .totals else {
          // A reset of `latest` during the read can empty `parities` for a moment.
          if statement == .parities, upstreamResets.sent != confirmedResets { return }
          return table.unchecked.append(
            TableModel.FreshRead(
              view: statement, shown: rows.values.joined().sorted(), acknowledged: required,
              highestSent: nextNumber - 1))
        }
        let count = rows.values.reduce(0) { $0 + $1[0] }
        checkBound(count, host.engine, executor)
        if count < required.count {
          world.violate("fresh rows include every append", "\(count) of \(required.count)")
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
      })
  }

  private func takeChange(of view: ModelStatement, key: String, row: [Int]?) {
    let before = histories[view]?.rows[key]
    // Every change alters its row. A count in `totals` grows, until a reset removes the row.
    if row == before || view == .totals && row.map({ $0[0] <= before?[0] ?? 0 }) == true {
      world.violate(
        Self.invariant, "\(key) of \(view) changes from \(before ?? []) to \(row ?? [])")
    }
    histories[view, default: ViewHistory()].change(key, to: row, world)
  }

  private func take(_ record: RecordView, from stream: String) {
    let value = ByteBuffer(bytes: record.value)
    if let view = ModelStatement(rawValue: stream) {
      return takeChange(of: view, key: record.keyText ?? "", row: [Int](document: value))
    }
    let number = Int(String(buffer: value)) ?? -1
    guard stream != ModelStatement.input else {
      inputs.insert(number)
      return
    }
    if stream == ModelStatement.latest.source, let key = record.keyText {
      table.add(number, to: key)
    }
    if !results[stream.hasPrefix("copy") ? .copy : .windows, default: []].insert(number).inserted {
      world.violate(Self.invariant, "\(stream) repeats \(number) at offset \(record.offset)")
    }
  }
}
