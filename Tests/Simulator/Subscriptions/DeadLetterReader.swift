// A client that creates and reads the dead-letter stream, and checks that each dead letter is unique and justified.
import Engine
import Wire

final class DeadLetterReader: Client {
  let streamName = "dead"
  private var shardIDs: [ShardID] = []
  /// The offset up to which each shard has been read. Those records must survive crashes.
  private var positions: [Offset] = []
  private var isBusy = false
  /// The number of dead letters for each subscription, shard and offset.
  private var deadLetterCounts: [String: Int] = [:]

  /// Whether the dead-letter stream has been created.
  var hasStream: Bool { !shardIDs.isEmpty }

  override func start() { act() }
  override func dropped() { isBusy = false }

  override var isSettled: Bool { !hasStream || hasReadAll && missing.isEmpty }

  /// Whether every existing dead letter has been checked.
  var hasReadAll: Bool {
    guard let stream = process?.engine.stream(named: streamName) else { return false }
    return stream.shards.allSatisfy { positions[$0.index] >= $0.tail }
  }

  override var waitsFor: String {
    "dead letters: read to \(positions), missing \(missing.prefix(5))"
  }

  private var missing: [String] {
    (simulation.subscriptionAdmin?.subscriptions ?? []).flatMap { known in
      known.missingDeadLetters.map { "\(known.label) \($0.shard.label) \($0.offset)" }
    }
  }

  private func act() {
    // Poll often, so that a crash can hit after a dead letter is appended and before it is journaled.
    defer { later(.microseconds(random.below(1500))) { self.act() } }
    guard !isBusy else { return }
    guard hasStream else { return create() }
    guard let stream = process!.engine.stream(named: streamName),
      stream.shards.map(\.id) == shardIDs
    else { return violate("a stream exists until deleted", streamName) }
    for shard in stream.shards where shard.tail < positions[shard.index] {
      violate("nothing durable is lost", "\(streamName)/\(shard.index): \(shard.tail)")
    }
    guard let shard = stream.shards.first(where: { $0.tail > positions[$0.index] }) else { return }
    read(shard)
  }

  private func create() {
    isBusy = true
    var fields = StreamFields()
    fields.shardCount = .set(2)
    fields.retentionAge = .set(nil)
    process!.engine.ensureStream(
      streamName, fields, createOnly: false, on: executor,
      reply: reply { (result: Result<Engine.EnsureOutcome, CatalogError>) in
        self.isBusy = false
        switch result {
        case .success(.created(let stream)), .success(.exists(let stream)):
          self.note("has \(self.streamName) \(stream.incarnation)")
          self.shardIDs = stream.shards.map(\.id)
          self.positions = stream.shards.map { _ in .zero }
        case .failure(let error):
          self.note("cannot create \(self.streamName): \(error)")
          if !self.model.hadFaults && !self.model.isStopping {
            self.violate("errors occur only after injected faults", "\(error)")
          }
        }
      })
  }

  private func read(_ shard: Shard) {
    isBusy = true
    let from = positions[shard.index]
    process!.engine.read(
      shard, from: from, bytesMax: 1 + random.below(8000), on: executor,
      reply: reply { (outcome: ReadOutcome) in
        self.isBusy = false
        switch outcome {
        case .frames(let chunk):
          chunk.forEachRecord(from: from) { record in
            self.found(record, in: shard)
            return self.simulation.world.violation == nil
          }
          self.positions[shard.index] = chunk.end
        case .atTail, .trimmed, .beyondTail:
          self.violate("durable records are readable", "\(self.streamName) from \(from)")
        case .failed(let error):
          self.note("cannot read \(self.streamName): \(error)")
          if !self.model.hadFaults {
            if case .gone = error, self.model.isStopping { return }
            self.violate("errors occur only after injected faults", "\(error)")
          }
        }
      })
  }

  // MARK: Checking dead letters

  private func found(_ record: RecordView, in shard: Shard) {
    var headers: [String: String] = [:]
    record.forEachHeader { name, value in
      headers[String(decoding: name, as: UTF8.self)] = String(decoding: value, as: UTF8.self)
    }
    let sortedHeaders = headers.sorted { $0.key < $1.key }
    let at = "\(streamName)/\(shard.index) offset \(record.offset) \(sortedHeaders)"
    guard let name = headers["millrace-subscription"], let stream = headers["millrace-stream"],
      let index = headers["millrace-shard"].flatMap({ Int($0) }),
      let offset = headers["millrace-offset"].flatMap({ UInt64($0) }).map({ Offset($0) }),
      let deliveries = headers["millrace-deliveries"].flatMap({ Int($0) }),
      let reason = headers["millrace-reason"]
    else { return violate("a dead letter names its source", at) }
    guard let (number, _) = RecordContent.origin(of: record.value), number < model.requests.count
    else { return violate("a dead letter keeps its bytes", at) }
    let source = model.requests[number]
    guard source.shard.stream.name == stream, source.shard.index == index,
      let offsets = source.offsets, offsets.contains(offset),
      RecordContent(
        of: number, index: offset.distance(from: offsets.lowerBound),
        bytes: source.sizes[offset.distance(from: offsets.lowerBound)]
      ).isBody(of: record)
    else { return violate("a dead letter keeps its bytes", "\(at), of \(source.label)") }
    note("finds \(name)'s \(source.shard.label) \(offset) dead: \(reason)")
    model.counts.deadLetters += 1
    simulation.occurred(.deadLettered)
    check(name, source.shard, offset, deliveries, reason, at)
  }

  private func check(
    _ name: String, _ shard: ShardModel, _ offset: Offset, _ deliveries: Int, _ reason: String,
    _ at: String
  ) {
    let candidates = simulation.subscriptionAdmin!.all.filter {
      $0.name == name && $0.stream === shard.stream && $0.plan.hasDeadLetters
    }
    let key = "\(name) \(shard.id) \(offset)"
    deadLetterCounts[key, default: 0] += 1
    // There is no candidate yet if the response to the subscription's creation was lost.
    let most = candidates.reduce(0) { $0 + 1 + $1.revivals }
    guard !candidates.isEmpty else { return }
    if deadLetterCounts[key]! > most {
      violate("a dead letter is stored once", "\(at): \(deadLetterCounts[key]!) times")
    }
    var isReasonable = false
    for subscription in candidates {
      let recordState = subscription.mainCursor(of: shard.index).recordState(of: offset)
      recordState.deadLetters += 1
      isReasonable =
        isReasonable || subscription.plan.mayExhaust || subscription.revivals > 0
        || recordState.reasons.contains(reason) || recordState.settlesInFlight > 0
        || recordState.mayBeSettled
    }
    if deliveries < 1 || !isReasonable {
      violate("only exhausted records are dead-lettered", at)
    }
  }
}
