// The clients of one server process in `ErasureSimulation`. They report every response to the model.
import Engine
import NIOCore
import Wire

final class ErasureWorkload {
  private static let subscription = "mirror"
  private static let secret = SigningSecret("whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3")!
  private static let keyCount = 12
  private static let auditFailuresMax = 20

  private let process: ServerProcess
  private let model: ErasureModel
  private let world: World
  private var random: Random
  /// The operations that run one at a time and have not ended, by name.
  private(set) var unfinished: Set<String> = []
  /// Called when `removeTrimmed` has reported that it is done.
  var onRemoval: () -> Void = {}

  private var engine: Engine { process.engine }
  private var stream: Stream { engine.stream(named: ErasureModel.stream)! }

  init(_ process: ServerProcess, _ model: ErasureModel, _ world: World, seed: UInt64) {
    (self.process, self.model, self.world) = (process, model, world)
    random = Random(seed: seed)
  }

  /// Starts one random operation.
  func act() {
    let shard = random.oneIn(3) ? model.journal : model.shards[random.below(model.shards.count)]
    switch random.below(40) {
    case 0, 1: erase()
    case 2: trim(shard)
    case 3: removeTrimmed()
    case 4 where random.oneIn(4): holdBackup()
    case 5...8: pull()
    case 9, 10: seek(shard)
    case 11...16: read(shard)
    default: append(to: shard)
    }
  }

  // MARK: Setup

  func createStreams(tier: SimTier?) {
    for (name, count) in [(ErasureModel.stream, model.shards.count), (ErasureModel.journal, 1)] {
      var fields = StreamFields()
      (fields.shardCount, fields.retentionAge) = (.set(count), .set(nil))
      if name == ErasureModel.stream { tier?.drawPolicy(&fields) }
      unfinished.insert(name)
      send { [self] executor in
        engine.ensureStream(
          name, fields, createOnly: true, on: executor,
          reply: reply { [self] _ in unfinished.remove(name) })
      }
    }
  }

  func subscribe() {
    var fields = SubscriptionFields()
    (fields.stream, fields.start) = (.set(ErasureModel.stream), .set(.earliest))
    (fields.ackDeadline, fields.maxDeliveries) = (.set(.milliseconds(100)), .set(1000))
    unfinished.insert("subscribe")
    send { [self] executor in
      engine.ensureSubscription(
        Self.subscription, fields, createOnly: true, freshSecret: Self.secret, on: executor,
        reply: reply { [self] result in
          if case .success = result { unfinished.remove("subscribe") }
        })
    }
  }

  // MARK: Writes

  private func drawKey() -> [UInt8] { Array("person\(random.below(Self.keyCount))".utf8) }

  /// A record has its marker in its value and in a header. The annex of a journal frame repeats the last marker.
  private func append(to shard: ErasureModel.Shard) {
    let (isJournal, isPlain) = (shard === model.journal, random.oneIn(5))
    let records = (0...random.below(4)).map { _ in
      model.makeRecord(in: shard, key: isPlain ? nil : drawKey(), padding: random.below(200))
    }
    var builder = FrameBuilder(extras: .none, valuesBytesHint: 1000)
    for record in records {
      record.value.withUnsafeBytes { value in
        (record.key ?? []).withUnsafeBytes { key in
          RecordMarker.bytes(of: record.number).withUnsafeBytes { marker in
            var attributes = RecordAttributes()
            if !isPlain { (attributes.key, attributes.headers) = (key, [(marker, marker)]) }
            builder.append(value, attributes)
          }
        }
      }
    }
    let annex = isJournal ? ByteBuffer(bytes: RecordMarker.bytes(of: records.last!.number)) : nil
    let draft = builder.finish(annex: annex)
    send { [self] executor in
      engine.append(
        draft, to: handle(of: shard), if: .none, on: executor,
        reply: reply { [self] (result: Result<Appended, AppendError>) in
          guard case .success(let appended) = result else { return }
          model.counts.acknowledged += 1
          for (index, record) in records.enumerated() {
            model.stored(record, at: appended.offsets.lowerBound + index)
          }
        })
    }
  }

  private func erase() {
    let erasure = model.beginErasure(of: (0...random.below(2)).map { _ in drawKey() })
    send { [self] executor in
      engine.erase(
        keys: erasure.keys, in: stream, on: executor,
        reply: reply { [self] (result: Result<ErasureReceipt, CatalogError>) in
          let keys = erasure.keys.map { String(decoding: $0, as: UTF8.self) }
          world.note("erases \(keys): \(result.map { "\($0.id) before \($0.ends)" })")
          model.end(erasure, receipt: try? result.get())
        })
    }
  }

  private func trim(_ shard: ErasureModel.Shard, then: @escaping (Offset?) -> Void = { _ in }) {
    let handle = handle(of: shard)
    let before = handle.earliest + random.below(handle.tail.distance(from: handle.earliest) + 1)
    shard.trimRequested = max(shard.trimRequested, before)
    world.note("trims \(shard.label) before \(before)")
    send { [self] executor in
      engine.trim(
        handle, before: before, on: executor,
        reply: reply { [self] (result: Result<Offset, AppendError>) in
          if case .success = result { model.counts.trims += 1 }
          then(try? result.get())
        })
    }
  }

  private func removeTrimmed() {
    guard unfinished.insert("removeTrimmed").inserted else { return }
    trim(model.journal) { [self] earliest in
      guard let earliest else { return _ = unfinished.remove("removeTrimmed") }
      removeTrimmed(before: earliest, after: .zero)
    }
  }

  private func removeTrimmed(before end: Offset, after delay: Duration) {
    let (journal, store) = (handle(of: model.journal), engine.services.log as! any ScrubbingStore)
    let finish: @Sendable (ScrubOutcome) -> Void = reply { [self] outcome in
      world.note("removes the journal before \(end): \(outcome)")
      guard outcome.isDone else { return removeTrimmed(before: end, after: .milliseconds(10)) }
      unfinished.remove("removeTrimmed")
      model.journal.removedBefore = max(model.journal.removedBefore, end)
      model.counts.trimsRemoved += 1
      onRemoval()
    }
    run(on: journal.executor, after: delay) { [self] in
      engine.owner(of: journal).whenOpen { opened in
        if case .failure(let error) = opened { return finish(.waiting(.openFailed(error))) }
        store.removeTrimmed(journal.id, before: end, reply: finish)
      }
    }
  }

  /// Takes one lane through the steps of a backup, which keeps trimmed segments. No archive is written.
  private func holdBackup() {
    guard unfinished.insert("backup").inserted else { return }
    let lanes = (engine.services.log.base as! EmbeddedStore).lanes
    let (lane, medium) = (lanes[random.below(lanes.count)], process.disk.medium)
    let ended: @Sendable (()) -> Void = reply { [self] _ in unfinished.remove("backup") }
    let paused: @Sendable (Bool?) -> Void = reply { [self] isDrained in
      if isDrained == true { _ = lane.value.backup.snapshot { _ in } }
      run(on: lane.executor, after: .milliseconds(1)) { lane.value.backup.resumeCheckpoints() }
      run(on: lane.executor, after: .milliseconds(2)) { lane.value.backup.unpinLog() }
      run(on: lane.executor, after: .milliseconds(3 + random.below(20))) {
        lane.value.backup.end(then: ended)
      }
    }
    run(on: lane.executor) { [self] in
      let directory = BackupFiles.directory(lane.value.context.number)
      world.note("backs up into \(directory)")
      medium.createDirectory(directory)
      for path in [directory, BackupFiles.root] { medium.syncNames(in: path) }
      lane.value.backup.pauseCommits(within: .milliseconds(5), then: paused)
    }
  }

  // MARK: Reads

  private func read(_ shard: ErasureModel.Shard) {
    let from = Offset(UInt64(random.below(Int(shard.durableTail.rawValue) + 1)))
    read(shard, from: from, bytesMax: 1 + random.below(2000)) { _ in }
  }

  private func read(
    _ shard: ErasureModel.Shard, from: Offset, bytesMax: Int, then: @escaping (ReadOutcome) -> Void
  ) {
    let tail = shard.durableTail
    send { [self] executor in
      engine.read(
        handle(of: shard), from: from, bytesMax: bytesMax, on: executor,
        reply: reply { [self] (outcome: ReadOutcome) in
          switch outcome {
          case .frames(let chunk): model.check(chunk, from: from, in: shard)
          case .atTail where from < tail, .beyondTail:
            world.violate("nothing durable is lost", "\(shard.label) ends before \(tail)")
          case .trimmed(let earliest) where earliest > shard.trimRequested:
            world.violate("only trims and retention drop records", "\(shard.label): \(earliest)")
          default: break
          }
          then(outcome)
        })
    }
  }

  /// Reads every shard completely. Call this while no faults are injected.
  func audit() {
    for shard in model.shards + [model.journal] {
      unfinished.insert("audit of \(shard.label)")
      audit(shard, from: .zero, failures: 0)
    }
  }

  private func audit(_ shard: ErasureModel.Shard, from: Offset, failures: Int) {
    read(shard, from: from, bytesMax: 20_000) { [self] outcome in
      switch outcome {
      case .frames(let chunk): audit(shard, from: chunk.end, failures: failures)
      case .trimmed(let earliest): audit(shard, from: earliest, failures: failures)
      case .failed(let error) where failures == Self.auditFailuresMax:
        world.violate("durable records are readable", "\(shard.label) from \(from): \(error)")
      case .failed:
        run(on: process.loops[0], after: .milliseconds(20)) { [self] in
          audit(shard, from: from, failures: failures + 1)
        }
      case .atTail, .beyondTail: unfinished.remove("audit of \(shard.label)")
      }
    }
  }

  /// Checks that the key filters of rewritten segments and objects skip no record.
  private func seek(_ shard: ErasureModel.Shard) {
    let (key, from, tail) = (drawKey(), shard.trimRequested, shard.durableTail)
    guard from < tail else { return }
    send { [self] executor in
      engine.seek(
        KeyDigest(key), in: handle(of: shard), from: from, on: executor,
        reply: reply { [self] (run: KeyRun) in
          for distance in 0..<min(max(run.offsets.lowerBound, from), tail).distance(from: from) {
            guard let record = shard.records[from + distance], record.key == key,
              model.isReadable(record)
            else { continue }
            world.violate("a search by key skips no match", record.label)
          }
        })
    }
  }

  func follow() {
    for shard in model.shards {
      send { [self] executor in
        engine.follow(
          handle(of: shard), from: nil, on: executor,
          deliver: reply { [self] (event: Engine.FollowEvent) in
            if case .records(let chunk) = event { model.check(chunk, from: chunk.start, in: shard) }
          }, reply: { _ in })
      }
    }
  }

  func pull() {
    guard unfinished.insert("pull").inserted else { return }
    let (subscription, erasures) = (
      engine.subscription(named: Self.subscription)!, model.returnedCount
    )
    send { [self] executor in
      _ = engine.pull(
        subscription, consumer: "c", max: 20, bytesMax: 8000, wait: .milliseconds(2), on: executor,
        reply: reply { [self] (result: Result<Pulled, SubscriptionError>) in
          unfinished.remove("pull")
          guard let delivery = (try? result.get())?.delivery else { return }
          var settlement = Settlement()
          for piece in delivery.pieces {
            settlement.ack += piece.picks.map { delivery.ackID($0, in: piece) }
            piece.forEachRecord { view, _ in
              let shard = model.shards[piece.shardIndex]
              model.check(view, in: shard, afterErasures: erasures)?.wasDelivered = true
              return true
            }
          }
          engine.settle(subscription, settlement, on: executor) { _ in }
        })
    }
  }

  // MARK: Calls

  private func handle(of shard: ErasureModel.Shard) -> Shard {
    engine.stream(named: shard.stream)!.shards[shard.index]
  }

  /// Runs `call` on a random event loop.
  private func send(_ call: @escaping (SimExecutor) -> Void) {
    let executor = process.loops[random.below(process.loops.count)]
    run(on: executor) { call(executor) }
  }

  private func run(
    on executor: any Executor, after delay: Duration = .zero, _ body: @escaping () -> Void
  ) {
    let job = Held(body)
    executor.schedule(after: delay) { job.value() }
  }

  private func reply<Response>(_ body: @escaping (Response) -> Void) -> @Sendable (Response) -> Void
  {
    let held = Held(body)
    return { held.value($0) }
  }
}
