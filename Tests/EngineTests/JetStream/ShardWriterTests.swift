// Tests the decisions of `ShardWriter` and `ShardTakeover`, and the snapshot format.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import Storage
@testable import StorageJetStream

/// A writer whose requests the test responds to.
private struct WriterHarness {
  static let shard = ShardID(7)
  static let names = ShardLogNames(shard)
  var writer: ShardWriter
  var tail = Offset.zero
  var now = Duration.zero

  init(_ change: (inout ShardWriter.Limits) -> Void = { _ in }) {
    var state = ShardLogState(Self.shard)
    state.applyEpoch(Epoch(5), at: 1)
    var limits = ShardWriter.Limits()
    limits.messageBytes = 300
    change(&limits)
    writer = ShardWriter(state, epoch: Epoch(5), names: Self.names, limits: limits, run: 9)
  }

  static func frame(_ value: String, at offset: Offset, extras: FrameExtras = .none) -> Frame {
    var builder = FrameBuilder(extras: extras, valuesBytesHint: 16)
    Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) }
    return builder.finish().seal(
      shard: shard, baseOffset: offset, epoch: Epoch(5),
      timestamp: Timestamp(milliseconds: 1000))
  }

  static func message(_ sequence: UInt64, _ frame: Frame, id: String = "mr1.other.1")
    -> LoggedMessage
  {
    LoggedMessage(
      sequence: sequence, subject: names.frames, messageID: id, payload: frame.bytes)
  }

  static func epochFrame(_ epoch: UInt64) -> Frame {
    FrameDraft.control(.epoch).seal(
      shard: shard, baseOffset: .zero, epoch: Epoch(epoch), timestamp: Timestamp(milliseconds: 0))
  }

  /// Queues and flushes the values, and returns descriptions of the resulting steps.
  mutating func queue(_ values: String...) -> [String] {
    for value in values {
      writer.queue(Self.frame(value, at: tail))
      tail += 1
    }
    return writer.flush(now: now).map(Self.name)
  }

  mutating func receive(_ reply: LogReply, after time: Duration = .zero) -> [String] {
    now += time
    return writer.receive(reply, now: now).map(Self.name)
  }

  static func name(_ step: ShardWriter.Step) -> String {
    switch step {
    case .request(.append(let append)):
      "append \(append.id) \(append.payload.count) if \(append.expectation)"
    case .request(.read(let first, _)): "read from \(first)"
    case .request(.wait): "wait"
    case .request(let request): "\(request)"
    case .committed(let frames, let sequence): "committed \(frames.count) in \(sequence)"
    case .trimmed: "trimmed"
    case .undecided(let error): "undecided \(error)"
    case .purge(let frames, let snapshots): "purge \(frames) \(snapshots)"
    case .relocated(let isCommitted): "relocated \(isCommitted)"
    case .settled: "settled"
    }
  }
}

@Suite struct ShardWriterTests {
  @Test func `frames queued while a message is in flight share the next one, up to its limit`() {
    var harness = WriterHarness()
    #expect(harness.queue("1") == ["append mr1.9.1 1 if last(1)"])
    #expect(harness.queue("2", "3", "4", "5", "6") == [])
    #expect(
      harness.receive(.appended(.success(2))) == [
        "append mr1.9.2 4 if last(2)", "committed 1 in 2",
      ])
    #expect(
      harness.receive(.appended(.success(3))) == [
        "append mr1.9.3 1 if last(3)", "committed 4 in 3",
      ])
    #expect(harness.receive(.appended(.success(4))) == ["committed 1 in 4"])
  }

  @Test func `without a response, only the same message is retried`() {
    var harness = WriterHarness()
    let first = harness.queue("1")
    #expect(harness.receive(.appended(.failure(.undecided("?")))) == ["wait"])
    #expect(harness.queue("2") == [])
    #expect(harness.receive(.waited) == first)
    // The first attempt had succeeded.
    #expect(harness.receive(.appended(.failure(.sequenceMoved))) == ["read from 2"])
    #expect(
      harness.receive(.messages(.success([]))) == ["wait"], "no read proves that nothing is there")
    #expect(harness.receive(.waited) == ["read from 2"])
    let own = WriterHarness.message(2, WriterHarness.frame("1", at: .zero), id: "mr1.9.1")
    #expect(
      harness.receive(.messages(.success([own]))) == [
        "append mr1.9.2 1 if last(2)", "committed 1 in 2",
      ])
  }

  @Test func `the writer fails when a message has no response for too long`() {
    var harness = WriterHarness()
    _ = harness.queue("1", "2")
    #expect(harness.receive(.appended(.failure(.undecided("?")))) == ["wait"])
    _ = harness.receive(.waited)
    #expect(
      harness.receive(.appended(.failure(.undecided("gone"))), after: .seconds(20))
        == ["undecided gone"])
    harness.tail = .zero
    #expect(harness.queue("3") == ["undecided gone"])
  }

  @Test func `a late takeover with a lower epoch does not stop the current owner`() {
    var harness = WriterHarness()
    _ = harness.queue("1")
    #expect(harness.receive(.appended(.failure(.sequenceMoved))) == ["read from 2"])
    let late = [
      WriterHarness.message(2, WriterHarness.epochFrame(3)),
      WriterHarness.message(3, WriterHarness.epochFrame(4)),
    ]
    #expect(harness.receive(.messages(.success(late))) == ["append mr1.9.2 1 if last(3)"])
    #expect(harness.receive(.appended(.success(4))) == ["committed 1 in 4"])
    #expect(harness.writer.foreignMessages == 0 && harness.writer.state.fencedSequences == [])
  }

  @Test func `a higher epoch fences the owner, and its queued frames have no effect`() {
    var harness = WriterHarness()
    _ = harness.queue("1", "2")
    _ = harness.receive(.appended(.failure(.sequenceMoved)))
    let next = WriterHarness.message(2, WriterHarness.epochFrame(6))
    #expect(
      harness.receive(.messages(.success([next]))) == ["undecided the shard is owned by epoch 6"])
  }

  @Test func `the outcome is unknown if the expected sequence number has been purged`() {
    var harness = WriterHarness()
    _ = harness.queue("1")
    _ = harness.receive(.appended(.failure(.undecided("?"))))
    _ = harness.receive(.waited)
    _ = harness.receive(.appended(.failure(.sequenceMoved)))
    let next = WriterHarness.message(9, WriterHarness.epochFrame(6))
    let steps = harness.receive(.messages(.success([next])))
    #expect(steps.count == 1 && steps[0].hasPrefix("undecided message"))
  }

  @Test func `a full log rejects the queued frames and accepts later ones`() {
    var harness = WriterHarness()
    _ = harness.queue("1", "2")
    #expect(harness.receive(.appended(.failure(.full("")))) == ["undecided the disk is full"])
    harness.tail = .zero
    #expect(harness.queue("3") == ["append mr1.9.2 1 if last(1)"])
    // After an attempt without a response, `.full` does not prove that the message was not appended.
    #expect(harness.receive(.appended(.failure(.undecided("?")))) == ["wait"])
    _ = harness.receive(.waited)
    #expect(harness.receive(.appended(.failure(.full("")))) == ["wait"])
  }

  @Test func `a released shard writes a snapshot, which is all that the next owner reads`() throws {
    var harness = WriterHarness { $0.frameBytesMax = 120 }
    for index in 0..<4 as Range<UInt64> {
      harness.writer.queue(
        WriterHarness.frame("1", at: Offset(index), extras: .producer("p", index)))
      _ = harness.writer.flush(now: .zero)
      if index > 0 { _ = harness.receive(.appended(.success(index + 1))) }
    }
    _ = harness.receive(.appended(.success(5)))
    var messages: [LoggedMessage] = []
    var steps = harness.writer.release(now: .zero)
    while case .request(.append(let append))? = steps.first {
      let sequence = UInt64(6 + messages.count)
      messages.append(
        LoggedMessage(
          sequence: sequence, subject: WriterHarness.names.snapshots, messageID: append.id,
          payload: append.payload[0]))
      steps = harness.writer.receive(.appended(.success(sequence)), now: .zero)
    }
    #expect(steps.map(WriterHarness.name).last == "settled")
    var next = takeover(knowing: nil)
    let end = UInt64(6 + messages.count)
    _ = next.receive(.appended(.success(end)), now: .zero)
    var step = next.receive(.lastSnapshot(.success(messages.last)), now: .zero)
    #expect(messages.count == 2)
    guard case .request(.read(6, true)) = step else {
      Issue.record("\(step)")
      return
    }
    step = next.receive(.messages(.success(messages)), now: .zero)
    guard case .done(let state) = step else {
      Issue.record("\(step)")
      return
    }
    #expect(state.summary == harness.writer.state.summary && state.tail == Offset(4))
    #expect(state.sequence == end && state.epoch == Epoch(6))
    #expect(state.index == harness.writer.state.index)
    #expect(state.stamps.all == harness.writer.state.stamps.all)
    #expect(state.stamps.all.map(\.extras.producer?.sequence) == [0, 1, 2, 3])
  }

  @Test(arguments: [4, 5, 6] as [UInt64])
  func `only a takeover that succeeds starts a lease`(epoch: UInt64) throws {
    var state = ShardLogState(WriterHarness.shard)
    state.applyEpoch(Epoch(5), at: 1)
    let attempt = WriterHarness.message(2, WriterHarness.epochFrame(epoch))
    _ = try state.apply(attempt, names: WriterHarness.names)
    #expect(state.hasFormerOwner == (epoch >= 5))
  }

  @Test func `a log is created only if it never existed`() {
    let known = ShardLogState(WriterHarness.shard)
    for state in [nil, known] {
      for error in [ReplicatedLogError.noLog, .undecided("no responders")] {
        var new = takeover(knowing: state)
        guard case .request(.wasCreated) = new.receive(.appended(.failure(error)), now: .zero),
          case .request(.create) = new.receive(.wasCreated(.success(false)), now: .zero),
          // The log is registered before any record in it can be acknowledged.
          case .request(.register) = new.receive(.created(.success(())), now: .zero),
          case .request(.append) = new.receive(.registered(.success(())), now: .zero),
          case .done = new.receive(.appended(.success(1)), now: .zero)
        else {
          Issue.record("after \(error) the log must be created and registered")
          return
        }
        #expect(new.isRegistered)
      }
    }
  }

  @Test func `a lost log is not recreated`() {
    var known = ShardLogState(WriterHarness.shard)
    known.applyEpoch(Epoch(5), at: 1)
    for state in [nil, known] {
      for error in [ReplicatedLogError.noLog, .undecided("no responders")] {
        var next = takeover(knowing: state)
        if state == nil {
          guard case .request(.wasCreated) = next.receive(.appended(.failure(error)), now: .zero),
            case .request(.wait) = next.receive(.wasCreated(.failure(.undecided("?"))), now: .zero),
            case .request(.wasCreated) = next.receive(.waited, now: .zero),
            case .request(.append) = next.receive(.wasCreated(.success(true)), now: .zero)
          else {
            Issue.record("after \(error) the registry lookup must be retried")
            return
          }
        }
        for _ in 0..<3 {
          guard case .request(.wait) = next.receive(.appended(.failure(error)), now: .zero),
            case .request(.append) = next.receive(.waited, now: .zero)
          else {
            Issue.record("after \(error) the claim must be retried")
            return
          }
        }
        let end = next.receive(.appended(.failure(error)), now: .seconds(20))
        guard case .failed(.lost) = end else {
          Issue.record("after \(error) it is lost")
          return
        }
      }
    }
  }

  @Test func `a takeover sizes the ranges of held history by the new owner's age limit`() {
    let hour: Int64 = 3_600_000
    // Readers hold 100 days of hourly records, although the limit is 8 hours.
    let messages = (0..<2400).map { number in
      var builder = FrameBuilder(extras: .none, valuesBytesHint: 16)
      Array("1".utf8).withUnsafeBytes { builder.appendPlain($0) }
      let frame = builder.finish().seal(
        shard: WriterHarness.shard, baseOffset: Offset(UInt64(number)), epoch: Epoch(5),
        timestamp: Timestamp(milliseconds: Int64(number) * hour))
      return WriterHarness.message(UInt64(number + 2), frame)
    }
    var next = takeover(knowing: WriterHarness().writer.state)
    next.retention = Retention(age: .seconds(8 * 3600), bytes: nil)
    _ = next.receive(.appended(.success(2402)), now: .zero)
    let log = messages + [WriterHarness.message(2402, WriterHarness.epochFrame(6))]
    guard case .done(var state) = next.receive(.messages(.success(log)), now: .zero) else {
      Issue.record("The takeover has not finished.")
      return
    }
    let cut = state.expired(next.retention, now: Timestamp(milliseconds: 2400 * hour))
    #expect(cut ?? .zero >= Offset(2400 - 9))
  }

  private func takeover(knowing known: ShardLogState?) -> ShardTakeover {
    ShardTakeover(
      WriterHarness.shard, epoch: Epoch(6), names: WriterHarness.names, known: known, run: 1,
      lostAfter: .seconds(20), now: Timestamp(milliseconds: 0), monotonic: .zero)
  }

  @Test(arguments: [true, false])
  func `a dedicated log gets a snapshot after 1,000 messages only if they prove ownership`(
    isProof: Bool
  ) {
    var harness = WriterHarness()
    let proof = FrameDraft.control(.trim).seal(
      shard: WriterHarness.shard, baseOffset: .zero, epoch: Epoch(5),
      timestamp: Timestamp(milliseconds: 0))
    var hasSnapshot = false
    for sequence in UInt64(2)...1100 where !hasSnapshot {
      harness.writer.queue(isProof ? proof : WriterHarness.frame("1", at: Offset(sequence - 2)))
      var steps = harness.writer.flush(now: .zero)
      steps += harness.writer.receive(.appended(.success(sequence)), now: .zero)
      for case .request(.append(let append)) in steps where append.isSnapshot { hasSnapshot = true }
    }
    #expect(hasSnapshot == isProof)
  }

  @Test func `the snapshot format is unchanged`() throws {
    // These bytes were produced independently from docs/dev/formats.md.
    let golden = """
      4d525331155c3372070000000000000005000000000000000c00000000000000\
      0000000000000000000000000100000003ac020580a0d5edee66f0a204808010\
      020200ffffffffffffffffff010007c801e083d4edee66e0d403010602010a02\
      e083d4edee6601000000000000000400000000000000010401700298020180a0\
      d5edee6602000000000000000200000000000000036b6579
      """
    var state = ShardLogState(
      WriterHarness.shard, sequence: 13, epoch: Epoch(5), earliest: Offset(3), tail: Offset(300),
      lastTimestamp: Timestamp(milliseconds: 1_767_225_600_000), position: 70_000,
      index: LogIndex(
        [
          LogIndex.Entry(
            sequence: 2, offset: .zero, timeBefore: Timestamp(milliseconds: .min), position: 0),
          LogIndex.Entry(
            sequence: 9, offset: Offset(200),
            timeBefore: Timestamp(milliseconds: 1_767_225_590_000), position: 60_000),
        ], stride: 262_144),
      stamps: DeduplicationTable([
        StampedRange(
          extras: .producer("p", 4), offsets: Offset(10)..<Offset(12),
          timestamp: Timestamp(milliseconds: 1_767_225_590_000)),
        StampedRange(
          extras: .key("key"), offsets: Offset(290)..<Offset(291),
          timestamp: Timestamp(milliseconds: 1_767_225_600_000)),
      ]), fencedSequences: [6])
    let part = SnapshotPart(
      shard: WriterHarness.shard, epoch: Epoch(5), previous: 12, first: 0, number: 0, count: 1,
      bytes: state.parts(bytesMax: 1000)[0])
    let hex = part.message.readableBytesView.map { byte in
      (byte < 16 ? "0" : "") + String(byte, radix: 16)
    }.joined()
    #expect(hex == golden)
    let read = try SnapshotPart(reading: part.message)
    state = try ShardLogState(WriterHarness.shard, state: read.bytes, sequence: 13)
    #expect(state.parts(bytesMax: 1000) == [part.bytes])
    #expect(throws: FormatFault.self) {
      var cut = read.bytes
      cut.moveWriterIndex(to: cut.writerIndex - 1)
      _ = try ShardLogState(WriterHarness.shard, state: cut, sequence: 13)
    }
  }
}
