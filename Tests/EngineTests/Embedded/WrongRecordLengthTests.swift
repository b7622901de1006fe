// Tests frames with wrong record lengths: rejected on append, corruption when stored, and repaired if from 0.1.0.
import Engine
import Samples
import Simulator
import Synchronization
import Testing
import Wire

@Suite struct `Frames with wrong record lengths` {
  /// Duplicates the first length, as version 0.1.0 did for two lines without a final newline.
  private static func repeated(_ frame: Frame) -> Frame {
    let lengths = MisdescribedFrame.lengths(of: frame)
    return MisdescribedFrame.make(frame, lengths: [lengths[0]] + lengths)
  }

  /// Builds the owner's next frame.
  private func frame(_ values: [String], _ owner: Owner, _ fixture: StoreFixture) -> Frame {
    var builder = FrameBuilder(valuesBytesHint: 0)
    for value in values { Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) } }
    return builder.finish().seal(
      shard: owner.shard, baseOffset: owner.tail, epoch: owner.epoch,
      timestamp: fixture.scheduler.time.now)
  }

  private func draft(_ values: [String], _ lengths: [Int]) -> FrameDraft {
    var builder = FrameBuilder(valuesBytesHint: 0)
    for value in values { Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) } }
    let frame = builder.finish().seal(
      shard: ShardID(0), baseOffset: .zero, epoch: Epoch(0), timestamp: Timestamp(milliseconds: 0))
    return FrameDraft(reopening: MisdescribedFrame.make(frame, lengths: lengths))
  }

  @Test func `a batch with wrong record lengths is rejected and reported`() throws {
    let reported = Mutex<[String]>([])
    var settings = EngineSettings()
    settings.notice = { text in reported.withLock { $0.append(text) } }
    let fixture = try EngineFixture(settings: settings)
    let shard = try fixture.stream("s").shards[0]
    func append(_ draft: FrameDraft) throws -> Result<Appended, AppendError> {
      try fixture.call {
        fixture.engine.append(draft, to: shard, if: .none, on: fixture.client, reply: $0)
      }
    }
    // Too many lengths, too few, a wrong sum, a wrong boundary, a length beyond the frame, and the bug of 0.1.0.
    for lengths in [[1, 2, 0], [1], [1, 3], [2, 1], [1, 1 << 40], [1, 1, 2]] {
      guard
        case .failure(.device(let reason, applied: .no)) = try append(draft(["1", "22"], lengths))
      else {
        Issue.record("\(lengths) was accepted")
        continue
      }
      #expect(reason.contains("records incorrectly"))
    }
    #expect(reported.withLock { $0.count } == 3, "the 1st, the 2nd and the 4th")
    let count = fixture.engine.metrics.first { $0.name == "millrace_appends_misdescribed_total" }
    #expect(count?.value == 6)
    #expect(try append(draft(["1", "22"], [1, 2])).get().offsets == .zero..<Offset(2))
  }

  @Test func `an intact group with invalid frames is corruption, even if it is the last`() throws {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    #expect(fixture.append(owner, ["1", "2"]) == nil)
    let wrong = fixture.append(
      owner, MisdescribedFrame.make(frame(["3", "44"], owner, fixture), lengths: [2, 1]))
    #expect(wrong == nil, "the store does not validate frames")
    #expect(fixture.values(1).last?.contains("is corrupt at byte") == true, "reads report it")
    let crashed = fixture.crashed()
    do throws(StoreOpenError) {
      try crashed.open()
      Issue.record("acknowledged records were dropped in silence")
    } catch {
      guard case .damaged(let damages) = error else { throw error }
      let lost = damages[0].losses.map(\.offsets)
      #expect(lost == [Offset(2)..<Offset(4)], "\(damages)")
    }
  }

  @Test(arguments: seeds())
  func `records with the length bug of 0.1.0 are read as they were sent`(seed: UInt64) throws {
    var random = Random(seed: seed)
    let fixture = try StoreFixture.opened()
    let owners = [try fixture.owner(1), try fixture.owner(2)]
    var sent: [UInt64: [String]] = [1: [], 2: []]
    for number in 0..<(1 + Int(random.next() % 12)) {
      let owner = owners[Int(random.next() % 2)]
      let shard = owner.shard.rawValue
      // The lengths encode to one or two bytes, and may be equal or different.
      let values = (0..<(1 + Int(random.next() % 3))).map { _ in
        "\"\(number)" + String(repeating: "x", count: Int(random.next() % 3) * 70) + "\""
      }
      let isRepeated = values.count == 2 && random.next() % 4 > 0
      let next = frame(values, owner, fixture)
      #expect(fixture.append(owner, isRepeated ? Self.repeated(next) : next) == nil)
      sent[shard]! += values
    }
    let crashed = fixture.crashed()
    try crashed.open()
    for shard in [1, 2] as [UInt64] { #expect(crashed.values(shard) == sent[shard]!) }
    crashed.makeCheckpoint()
    for opened in [crashed, crashed.crashed()] {
      if opened !== crashed { try opened.open() }
      for shard in [1, 2] as [UInt64] { #expect(opened.values(shard) == sent[shard]!) }
    }
  }
}
