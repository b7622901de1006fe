// Tests the decisions of `ShardWriter` and `ShardTakeover`, and the snapshot format.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import Storage

/// A writer whose requests the test responds to.
private struct LoneWriter {
  static let shard = ShardID(7)
  static let names = ShardLogNames(shard)
  var writer: ShardWriter
  var tail = Offset.zero
  var now = Duration.zero

  init(_ change: (inout ShardWriter.Limits) -> Void = { _ in }) {
    var account = ShardAccount(Self.shard)
    account.enter(Epoch(5), at: 1)
    var limits = ShardWriter.Limits()
    limits.messageBytes = 300
    change(&limits)
    writer = ShardWriter(account, epoch: Epoch(5), names: Self.names, limits: limits, run: 9)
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

  mutating func hear(_ reply: LogReply, after time: Duration = .zero) -> [String] {
    now += time
    return writer.receive(reply, now: now).map(Self.name)
  }

  static func name(_ step: ShardWriter.Step) -> String {
    switch step {
    case .ask(.append(let append)):
      "append \(append.id) \(append.payload.count) if \(append.expectation)"
    case .ask(.read(let first, _)): "read from \(first)"
    case .ask(.wait): "wait"
    case .ask(let request): "\(request)"
    case .committed(let frames, let sequence): "committed \(frames.count) in \(sequence)"
    case .trimmed: "trimmed"
    case .undecided(let error): "undecided \(error)"
    case .purge(let frames, let states): "purge \(frames) \(states)"
    case .settled: "settled"
    }
  }
}

@Suite struct ShardWriterTests {
  @Test func `frames that come while a message is under way share the next, as many as fit`() {
    var lone = LoneWriter()
    #expect(lone.queue("1") == ["append mr1.9.1 1 if last(1)"])
    #expect(lone.queue("2", "3", "4", "5", "6") == [])
    #expect(
      lone.hear(.appended(.success(2))) == ["append mr1.9.2 4 if last(2)", "committed 1 in 2"])
    #expect(
      lone.hear(.appended(.success(3))) == ["append mr1.9.3 1 if last(3)", "committed 4 in 3"])
    #expect(lone.hear(.appended(.success(4))) == ["committed 1 in 4"])
  }

  @Test func `without an answer the same message is sent again, and no other`() {
    var lone = LoneWriter()
    let first = lone.queue("1")
    #expect(lone.hear(.appended(.failure(.undecided("?")))) == ["wait"])
    #expect(lone.queue("2") == [])
    #expect(lone.hear(.waited) == first)
    // The first attempt had succeeded.
    #expect(lone.hear(.appended(.failure(.sequenceMoved))) == ["read from 2"])
    #expect(lone.hear(.messages(.success([]))) == ["wait"], "no read proves that nothing is there")
    #expect(lone.hear(.waited) == ["read from 2"])
    let own = LoneWriter.message(2, LoneWriter.frame("1", at: .zero), id: "mr1.9.1")
    #expect(
      lone.hear(.messages(.success([own]))) == ["append mr1.9.2 1 if last(2)", "committed 1 in 2"])
  }

  @Test func `a shard whose message has no answer for long is given up`() {
    var lone = LoneWriter()
    _ = lone.queue("1", "2")
    #expect(lone.hear(.appended(.failure(.undecided("?")))) == ["wait"])
    _ = lone.hear(.waited)
    #expect(
      lone.hear(.appended(.failure(.undecided("gone"))), after: .seconds(20))
        == ["undecided gone"])
    lone.tail = .zero
    #expect(lone.queue("3") == ["undecided gone"])
  }

  @Test func `an owner that came too late does not stop the present one`() {
    var lone = LoneWriter()
    _ = lone.queue("1")
    #expect(lone.hear(.appended(.failure(.sequenceMoved))) == ["read from 2"])
    let late = [
      LoneWriter.message(2, LoneWriter.epochFrame(3)),
      LoneWriter.message(3, LoneWriter.epochFrame(4)),
    ]
    #expect(lone.hear(.messages(.success(late))) == ["append mr1.9.2 1 if last(3)"])
    #expect(lone.hear(.appended(.success(4))) == ["committed 1 in 4"])
    #expect(lone.writer.foreignMessages == 0 && lone.writer.account.void == [])
  }

  @Test func `a higher epoch ends the owner, and what was queued had no effect`() {
    var lone = LoneWriter()
    _ = lone.queue("1", "2")
    _ = lone.hear(.appended(.failure(.sequenceMoved)))
    let next = LoneWriter.message(2, LoneWriter.epochFrame(6))
    #expect(lone.hear(.messages(.success([next]))) == ["undecided the shard is owned by epoch 6"])
  }

  @Test func `when its message's place was removed, nobody knows what became of it`() {
    var lone = LoneWriter()
    _ = lone.queue("1")
    _ = lone.hear(.appended(.failure(.undecided("?"))))
    _ = lone.hear(.waited)
    _ = lone.hear(.appended(.failure(.sequenceMoved)))
    let next = LoneWriter.message(9, LoneWriter.epochFrame(6))
    let steps = lone.hear(.messages(.success([next])))
    #expect(steps.count == 1 && steps[0].hasPrefix("undecided message"))
  }

  @Test func `a full log refuses what is queued and goes on later`() {
    var lone = LoneWriter()
    _ = lone.queue("1", "2")
    #expect(lone.hear(.appended(.failure(.full("")))) == ["undecided the disk is full"])
    lone.tail = .zero
    #expect(lone.queue("3") == ["append mr1.9.2 1 if last(1)"])
    // After an attempt without a response, `.full` does not prove that the message was not appended.
    #expect(lone.hear(.appended(.failure(.undecided("?")))) == ["wait"])
    _ = lone.hear(.waited)
    #expect(lone.hear(.appended(.failure(.full("")))) == ["wait"])
  }

  @Test func `a released shard leaves a state, and the next owner needs nothing else`() throws {
    var lone = LoneWriter { $0.frameBytesMax = 120 }
    for place in 0..<4 as Range<UInt64> {
      lone.writer.queue(
        LoneWriter.frame("1", at: Offset(place), extras: .producer("p", place)))
      _ = lone.writer.flush(now: .zero)
      if place > 0 { _ = lone.hear(.appended(.success(place + 1))) }
    }
    _ = lone.hear(.appended(.success(5)))
    var messages: [LoggedMessage] = []
    var steps = lone.writer.release(now: .zero)
    while case .ask(.append(let append))? = steps.first {
      let sequence = UInt64(6 + messages.count)
      messages.append(
        LoggedMessage(
          sequence: sequence, subject: LoneWriter.names.states, messageID: append.id,
          payload: append.payload[0]))
      steps = lone.writer.receive(.appended(.success(sequence)), now: .zero)
    }
    #expect(steps.map(LoneWriter.name).last == "settled")
    var next = takeover(knowing: nil)
    let end = UInt64(6 + messages.count)
    _ = next.receive(.appended(.success(end)), now: .zero)
    var step = next.receive(.lastState(.success(messages.last)), now: .zero)
    #expect(messages.count == 2)
    guard case .ask(.read(6, true)) = step else {
      Issue.record("\(step)")
      return
    }
    step = next.receive(.messages(.success(messages)), now: .zero)
    guard case .done(let account) = step else {
      Issue.record("\(step)")
      return
    }
    #expect(account.summary == lone.writer.account.summary && account.tail == Offset(4))
    #expect(account.sequence == end && account.epoch == Epoch(6))
    #expect(account.index == lone.writer.account.index)
    #expect(account.stamps.all == lone.writer.account.stamps.all)
    #expect(account.stamps.all.map(\.extras.producer?.sequence) == [0, 1, 2, 3])
  }

  @Test func `a log is made only if nobody ever made it`() {
    let known = ShardAccount(LoneWriter.shard)
    for account in [nil, known] {
      for error in [ReplicatedLogError.noLog, .undecided("nobody answers")] {
        var new = takeover(knowing: account)
        guard case .ask(.wasMade) = new.receive(.appended(.failure(error)), now: .zero),
          case .ask(.create) = new.receive(.wasMade(.success(false)), now: .zero),
          // The log is registered before any record in it can be acknowledged.
          case .ask(.noteMade) = new.receive(.created(.success(())), now: .zero),
          case .ask(.append) = new.receive(.notedMade(.success(())), now: .zero),
          case .done = new.receive(.appended(.success(1)), now: .zero)
        else {
          Issue.record("after \(error) it is made, and noted")
          return
        }
        #expect(new.isNoted)
      }
    }
  }

  @Test func `a log that is lost is not made anew`() {
    var known = ShardAccount(LoneWriter.shard)
    known.enter(Epoch(5), at: 1)
    for account in [nil, known] {
      for error in [ReplicatedLogError.noLog, .undecided("nobody answers")] {
        var next = takeover(knowing: account)
        if account == nil {
          guard case .ask(.wasMade) = next.receive(.appended(.failure(error)), now: .zero),
            case .ask(.wait) = next.receive(.wasMade(.failure(.undecided("?"))), now: .zero),
            case .ask(.wasMade) = next.receive(.waited, now: .zero),
            case .ask(.append) = next.receive(.wasMade(.success(true)), now: .zero)
          else {
            Issue.record("after \(error) it is asked whether it was made, until somebody says")
            return
          }
        }
        for _ in 0..<3 {
          guard case .ask(.wait) = next.receive(.appended(.failure(error)), now: .zero),
            case .ask(.append) = next.receive(.waited, now: .zero)
          else {
            Issue.record("after \(error) it is looked for again")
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

  private func takeover(knowing known: ShardAccount?) -> ShardTakeover {
    ShardTakeover(
      LoneWriter.shard, epoch: Epoch(6), names: LoneWriter.names, known: known, run: 1,
      lostAfter: .seconds(20), now: Timestamp(milliseconds: 0), monotonic: .zero)
  }

  @Test func `a state is what it was`() throws {
    // These bytes were produced independently from docs/formats.md.
    let golden = """
      4d525331155c3372070000000000000005000000000000000c00000000000000\
      0000000000000000000000000100000003ac020580a0d5edee66f0a204808010\
      020200ffffffffffffffffff010007c801e083d4edee66e0d403010602010a02\
      e083d4edee6601000000000000000400000000000000010401700298020180a0\
      d5edee6602000000000000000200000000000000036b6579
      """
    var account = ShardAccount(
      LoneWriter.shard, sequence: 13, epoch: Epoch(5), earliest: Offset(3), tail: Offset(300),
      lastTimestamp: Timestamp(milliseconds: 1_767_225_600_000), position: 70_000,
      index: LogIndex(
        [
          LogIndex.Entry(
            sequence: 2, offset: .zero, timeBefore: Timestamp(milliseconds: .min), position: 0),
          LogIndex.Entry(
            sequence: 9, offset: Offset(200),
            timeBefore: Timestamp(milliseconds: 1_767_225_590_000), position: 60_000),
        ], stride: 262_144),
      stamps: StampTable([
        StampedRange(
          extras: .producer("p", 4), offsets: Offset(10)..<Offset(12),
          timestamp: Timestamp(milliseconds: 1_767_225_590_000)),
        StampedRange(
          extras: .key("key"), offsets: Offset(290)..<Offset(291),
          timestamp: Timestamp(milliseconds: 1_767_225_600_000)),
      ]), void: [6])
    let part = StatePart(
      shard: LoneWriter.shard, epoch: Epoch(5), previous: 12, first: 0, number: 0, count: 1,
      bytes: account.parts(bytesMax: 1000)[0])
    let hex = part.message.readableBytesView.map { byte in
      (byte < 16 ? "0" : "") + String(byte, radix: 16)
    }.joined()
    #expect(hex == golden)
    let read = try StatePart(reading: part.message)
    account = try ShardAccount(LoneWriter.shard, state: read.bytes, sequence: 13)
    #expect(account.parts(bytesMax: 1000) == [part.bytes])
    #expect(throws: FormatFault.self) {
      var cut = read.bytes
      cut.moveWriterIndex(to: cut.writerIndex - 1)
      _ = try ShardAccount(LoneWriter.shard, state: cut, sequence: 13)
    }
  }
}
